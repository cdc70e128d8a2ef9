//! The flags for the rotation of log files.

use std::time::Duration;

use kontiki_engine::base::limits::MIB;

use super::Checker;
use crate::config::{LogOutput, LogRotation};

const SIZE_MIB_DEFAULT: u32 = 100;

/// The value of `--log-rotation-config-json`. Zero stands for the default.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Rules {
    maxsize: u32,
    maxage: u32,
    maxbackups: usize,
    compress: bool,
}

impl Checker<'_> {
    pub(super) fn log_rotation<'a>(
        &mut self,
        mut outputs: impl Iterator<Item = &'a LogOutput>,
    ) -> Option<LogRotation> {
        if !self.settings.bool("enable-log-rotation") {
            return None;
        }
        if !outputs.any(|output| matches!(output, LogOutput::File(_))) {
            self.needs(
                "enable-log-rotation",
                "log-outputs with a file, or --audit-log with a file",
            );
        }
        let choices = "the JSON objects with maxsize, maxage, maxbackups (numbers) and compress";
        let rules = self.choose("log-rotation-config-json", choices, |text| match text {
            "" => Some(Rules::default()),
            // etcd ignores the case of the names.
            _ => serde_json::from_str(&text.to_ascii_lowercase()).ok(),
        });
        let size_mib = if rules.maxsize == 0 {
            SIZE_MIB_DEFAULT
        } else {
            rules.maxsize
        };
        Some(LogRotation {
            size_bytes_max: u64::from(size_mib) * MIB,
            age_max: (rules.maxage > 0).then(|| Duration::from_hours(24) * rules.maxage),
            files_max: (rules.maxbackups > 0).then_some(rules.maxbackups),
            compresses: rules.compress,
        })
    }
}
