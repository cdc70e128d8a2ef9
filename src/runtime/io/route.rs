//! Lookup in the kernel's routing table, as `ip route get` does it. The kernel responds within the call that sends the
//! request, so a core does not wait.

use std::net::IpAddr;

use libc::{RTA_DST, RTA_METRICS, RTA_SRC, RTM_GETROUTE, RTM_NEWROUTE};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

// From `linux/rtnetlink.h`.
const RTAX_LOCK: u16 = 1;
const RTAX_RTO_MIN: u16 = 13;
/// Size of `nlmsghdr` and `rtmsg`, which attributes follow.
const HEADERS_BYTES: usize = 16 + 12;
/// Size of an attribute's length and type, and the alignment of attributes.
const ATTRIBUTE_HEADER_BYTES: usize = 4;
const RESPONSE_BYTES_MAX: usize = 4_096;

/// Addresses of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
}

impl Route {
    /// Returns `None` if the route has no `rto_min`, or if the lookup fails.
    pub(super) fn rto_min_ms(self) -> Option<u32> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None).ok()?;
        send(&socket, &self.request(), SendFlags::empty()).ok()?;
        let mut response = [0; RESPONSE_BYTES_MAX];
        let (size, _) = recv(&socket, &mut response[..], RecvFlags::empty()).ok()?;
        if response[4..6] != RTM_NEWROUTE.to_ne_bytes() {
            return None;
        }
        let metrics = attribute(response.get(HEADERS_BYTES..size)?, RTA_METRICS)?;
        let metric = |kind| {
            Some(u32::from_ne_bytes(
                *attribute(metrics, kind)?.first_chunk()?,
            ))
        };
        // TCP ignores a value that is not locked.
        let is_locked = metric(RTAX_LOCK)? & (1 << RTAX_RTO_MIN) != 0;
        metric(RTAX_RTO_MIN).filter(|_| is_locked)
    }

    fn request(self) -> Vec<u8> {
        let mut request = vec![0; HEADERS_BYTES];
        for (kind, address) in [(RTA_SRC, self.from), (RTA_DST, self.to)] {
            let (family, bits, octets) = match address.to_canonical() {
                IpAddr::V4(address) => (libc::AF_INET, 32, address.octets().to_vec()),
                IpAddr::V6(address) => (libc::AF_INET6, 128, address.octets().to_vec()),
            };
            request[16..19].copy_from_slice(&[family as u8, bits, bits]);
            request.extend(((ATTRIBUTE_HEADER_BYTES + octets.len()) as u16).to_ne_bytes());
            request.extend(kind.to_ne_bytes());
            request.extend(octets);
        }
        let size = request.len() as u32;
        request[..4].copy_from_slice(&size.to_ne_bytes());
        request[4..6].copy_from_slice(&RTM_GETROUTE.to_ne_bytes());
        request[6..8].copy_from_slice(&(libc::NLM_F_REQUEST as u16).to_ne_bytes());
        request
    }
}

/// Returns the value of the first attribute of a kind.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let (size, rest) = attributes.split_first_chunk()?;
        let size = usize::from(u16::from_ne_bytes(*size));
        let value = attributes.get(ATTRIBUTE_HEADER_BYTES..size)?;
        if u16::from_ne_bytes(*rest.first_chunk()?) & libc::NLA_TYPE_MASK as u16 == wanted {
            return Some(value);
        }
        attributes = attributes.get(size.next_multiple_of(ATTRIBUTE_HEADER_BYTES)..)?;
    }
}
