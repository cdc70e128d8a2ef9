//! `/v2/members` and `/v2/machines`.

use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::base::etcd_ids::joining_member_id;
use kontiki_engine::shard::event::{Member, MembershipRefusal, MembershipRequest, Refusal};
use serde_json::{Value, json};

use super::Failure;
use super::form::media_type;
use crate::api::cluster::check_peer_urls;

pub fn member(member: &Member) -> Value {
    json!({
        "id": member.id.to_string(),
        "name": member.name,
        "peerURLs": member.peer_urls,
        "clientURLs": member.client_urls,
    })
}

pub fn machines(members: &[Member]) -> String {
    let urls = members.iter().flat_map(|member| &member.client_urls);
    let mut urls: Vec<&str> = urls.map(String::as_str).collect();
    urls.sort_unstable();
    urls.join(", ")
}

pub fn add(content_type: &str, body: &[u8], wall: Duration) -> Result<MembershipRequest, Failure> {
    let peer_urls = peer_urls(content_type, body)?;
    Ok(MembershipRequest::Add {
        id: joining_member_id(peer_urls.iter().map(String::as_str), wall),
        peer_urls,
        is_learner: false,
    })
}

pub fn update(id: &str, content_type: &str, body: &[u8]) -> Result<MembershipRequest, Failure> {
    Ok(MembershipRequest::Update {
        id: parse_id(id)?,
        peer_urls: peer_urls(content_type, body)?,
    })
}

pub fn parse_id(id: &str) -> Result<MemberId, Failure> {
    u64::from_str_radix(id, 16)
        .map(MemberId)
        .map_err(|_| unknown(id, false))
}

/// Returns the response to a change that has failed. `id` is the member as the client has named it.
pub fn failure(refusal: Refusal, id: &str, was_removed: bool) -> Failure {
    match refusal {
        Refusal::Membership(MembershipRefusal::NotFound) => unknown(id, was_removed),
        Refusal::Membership(MembershipRefusal::PeerUrlExists) => {
            Failure::new(409, "membership: peerURL exists")
        }
        Refusal::Membership(MembershipRefusal::Exists) => {
            Failure::new(409, "membership: ID exists")
        }
        _ => refusal.into(),
    }
}

fn unknown(id: &str, was_removed: bool) -> Failure {
    match was_removed {
        true => Failure::new(410, &format!("Member permanently removed: {id}")),
        false => Failure::new(404, &format!("No such member: {id}")),
    }
}

fn peer_urls(content_type: &str, body: &[u8]) -> Result<Vec<String>, Failure> {
    #[derive(serde::Deserialize)]
    struct Body {
        #[serde(default, rename = "peerURLs")]
        peer_urls: Vec<String>,
    }

    let media_type = media_type(content_type);
    if media_type != "application/json" {
        let message = format!("Bad Content-Type {media_type}, accept application/json");
        return Err(Failure::new(415, &message));
    }
    let body: Body =
        serde_json::from_slice(body).map_err(|error| Failure::new(400, &error.to_string()))?;
    check_peer_urls(&body.peer_urls).map_err(|status| Failure::new(400, &status.message))
}
