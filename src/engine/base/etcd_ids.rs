//! Member and cluster ids, computed as etcd computes them, so that tools show the same numbers.

use core::time::Duration;

use sha1::{Digest, Sha1};

use super::{ClusterId, MemberId};

/// Id of a member: the first eight bytes of the SHA-1 of its sorted peer URLs, one after the other,
/// followed by `salt`. First members are salted with the cluster's token.
#[must_use]
pub fn member_id<'a>(peer_urls: impl IntoIterator<Item = &'a str>, salt: &str) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.into_iter().collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url.as_bytes());
    }
    hash.update(salt.as_bytes());
    MemberId(first_eight(hash))
}

/// Id of a member that joins a running cluster at `wall`, time since the Unix epoch. As in etcd, seconds
/// take the token's place, so a member that is removed and added again gets another id.
#[must_use]
pub fn joining_member_id<'a>(
    peer_urls: impl IntoIterator<Item = &'a str>,
    wall: Duration,
) -> MemberId {
    member_id(peer_urls, &wall.as_secs().to_string())
}

/// Id of a cluster: the first eight bytes of the SHA-1 of its first members' sorted ids.
#[must_use]
pub fn cluster_id(members: impl IntoIterator<Item = MemberId>) -> ClusterId {
    let mut ids: Vec<MemberId> = members.into_iter().collect();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for MemberId(id) in ids {
        hash.update(id.to_be_bytes());
    }
    ClusterId(first_eight(hash))
}

fn first_eight(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    let bytes = digest[..8].try_into().expect("a SHA-1 has twenty bytes");
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the ids that a real etcd with its default flags reports.
    #[test]
    fn ids_of_a_default_etcd() {
        let member = member_id(["http://localhost:2380"], "etcd-cluster");
        assert_eq!(member.to_string(), "8e9e05c52164694d");
        assert_eq!(cluster_id([member]).to_string(), "cdf818194e3a8c32");
    }

    /// Goal: an id that was removed does not come back when its URLs are added again.
    #[test]
    fn joining_again_gives_another_id() {
        let join = |seconds| joining_member_id(["http://a:1"], Duration::from_secs(seconds));
        assert_eq!(join(1_700_000_000), member_id(["http://a:1"], "1700000000"));
        assert_ne!(join(1_700_000_000), join(1_700_000_001));
    }

    /// Goal: the order in which URLs and members are listed does not matter.
    #[test]
    fn order_does_not_matter() {
        assert_eq!(
            member_id(["http://b:1", "http://a:1"], "t"),
            member_id(["http://a:1", "http://b:1"], "t")
        );
        let (one, two) = (MemberId(1), MemberId(2));
        assert_eq!(cluster_id([one, two]), cluster_id([two, one]));
        assert_ne!(cluster_id([one, two]), cluster_id([one]));
    }
}
