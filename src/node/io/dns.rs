//! Lookups of host names for a core. Each runs on a background thread.

use std::io;
use std::net::{IpAddr, SocketAddr};

pub use kontiki_client::dial::dns::{Targets, is_refusal, look_up_srv};
use kontiki_client::dial::resolv_conf::ResolvConf;

use super::background::run_background;
use super::hosts;

/// Returns the addresses of `host`, in the resolver's order. A background thread resolves the name anew each time.
///
/// # Errors
/// The resolver's error.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    run_background("resolver", move || hosts::look_up(&host, port)).await?
}

/// Looks up an absolute name with the C library only, so that a relative name in the hosts file does not match.
pub(crate) async fn find_absolute(name: String) -> io::Result<()> {
    run_background("resolver", move || hosts::ask_system(&name, 0).map(drop)).await?
}

/// Returns the domains that complete a short name.
pub(crate) async fn search_domains() -> io::Result<Vec<String>> {
    run_background("resolver", || ResolvConf::read().search).await
}

/// Returns whether an error of [`resolve`] says that the name has no address, and not that the lookup failed. This is
/// reliable only for absolute names: glibc hides the failure in one search domain behind the result of another query.
#[must_use]
pub(crate) fn is_unknown_name(error: &io::Error) -> bool {
    // The standard library keeps only the text of `EAI_NONAME` and `EAI_NODATA`. These are glibc's and musl's.
    let texts = [
        "Name or service not known",
        "No address associated with hostname",
        "Name does not resolve",
        "Name has no usable address",
    ];
    let text = error.to_string();
    texts.iter().any(|known| text.ends_with(known))
}
