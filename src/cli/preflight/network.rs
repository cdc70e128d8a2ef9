//! Check of TCP's retransmission timeout, which limits how short an election timeout can be.

use kontiki_engine::base::advice::{RETRANSMISSION_MS_DEFAULT, RETRANSMISSION_MS_SHORT};
use kontiki_runtime::io::retransmission::SYSCTL;

use super::finding::Finding;
use super::machine::Machine;

/// Advises without a warning: default timeouts work with the kernel's default, and each remedy affects other programs.
/// `option_ms` is the timeout that a member sets by itself.
pub(super) fn retransmission(machine: &Machine, option_ms: Option<u64>) -> Finding {
    let sysctl_us: Option<u64> = machine.read(SYSCTL).and_then(|text| text.parse().ok());
    let timeout_ms = option_ms
        .or(sysctl_us.map(|micros| micros.div_ceil(1_000)))
        .unwrap_or(RETRANSMISSION_MS_DEFAULT);
    let mut text = format!("TCP resends after {timeout_ms} ms, unless a route sets rto_min");
    if option_ms.is_none() && timeout_ms > RETRANSMISSION_MS_SHORT {
        text += &format!(
            "\nfor shorter election timeouts, add `rto_min {RETRANSMISSION_MS_SHORT}ms quickack 1` to the routes to all peers"
        );
        if sysctl_us.is_some() {
            let short_us = RETRANSMISSION_MS_SHORT * 1_000;
            text += &format!(",\nor run sysctl -w net.ipv4.tcp_rto_min_us={short_us}");
        }
        text += "; then restart the member";
    }
    Finding::good("retransmission", text)
}
