//! The room that a member reports, beside what it then accepts.

use kontiki_engine::shard::figures::SpaceLimit;

use crate::shard::driver::{put, random_value};
use crate::shard::snapshots::{measure, start};

const BUDGET_BYTES: u64 = 6_000_000;

/// Goal: from a third of the budget on, the room is within a third of the truth, also before anything is packed. The safe
/// size is never above it.
#[test]
fn room_was_misreported() {
    let document = |size| random_value(size / 5).repeat(5);
    for document_kinds in 0..=2 {
        let mut driver = start(|settings| settings.memory_budget_bytes = BUDGET_BYTES);
        let mut reports = Vec::new();
        for number in 0.. {
            let (kind, size) = (number % 2, 5_000 + number % 7 * 3_000);
            let value = if kind < document_kinds {
                document(size)
            } else {
                random_value(size)
            };
            let request = put(&format!("{kind}/{number}"), value);
            if driver.call(request).1.is_err() {
                break;
            }
            measure(&mut driver);
            driver.settle();
            reports.push(driver.shard.figures());
        }
        let full = driver.shard.figures();
        assert!(matches!(
            full.nearest_limit(),
            (SpaceLimit::MemoryBudget, 0.99..)
        ));
        let full_bytes = full.status.db_size_bytes as f64;
        reports.retain(|it| {
            it.memory_used_bytes > BUDGET_BYTES / 3
                && it.status.db_size_bytes as f64 <= full_bytes * 0.95
        });
        assert!(reports.len() > 100);
        for report in reports {
            let size_bytes = report.status.db_size_bytes as f64;
            let ratio = (report.size_bytes_max() as f64 - size_bytes) / (full_bytes - size_bytes);
            assert!(
                (0.67..1.33).contains(&ratio),
                "{document_kinds} kinds of documents: {ratio} at {size_bytes} of {full_bytes}"
            );
            assert!(report.safe_size_bytes() as f64 <= full_bytes * 1.01);
        }
    }
}
