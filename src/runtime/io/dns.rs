//! Lookups of host names for a core. Each runs on a background thread.

use std::io;
use std::net::{IpAddr, SocketAddr};

use kontiki_host::dial::dns::look_up_addresses;
use kontiki_host::dial::hosts;
use kontiki_host::dial::resolv_conf::ResolvConf;

use super::background::run_background;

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

/// Looks up an absolute name in DNS only. The hosts file of a pod has its own name, and proves nothing about others.
pub async fn find_absolute(name: String) -> io::Result<()> {
    run_background("resolver", move || look_up_addresses(&name).map(drop)).await?
}

/// Returns the domains that complete a short name.
pub async fn search_domains() -> io::Result<Vec<String>> {
    run_background("resolver", || ResolvConf::read().search).await
}
