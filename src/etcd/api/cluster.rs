//! The Cluster service: the member list, and requests that change it.
//!
//! Pure functions, on the connection's core. Only the form of peer URLs is checked here. The shard decides whether a
//! change is allowed.

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use kontiki_engine::base::etcd_ids::joining_member_id;
use kontiki_engine::base::url::Url;
use kontiki_engine::shard::event::{LocalRequest, Member, MembershipRequest, ReadRequest};

use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb as pb;
use super::status::{self, Status};

/// Decodes a request for the member list.
///
/// # Errors
/// The status the client gets.
pub fn member_list(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::MemberListRequest = form::decode(message)?;
    Ok(if request.linearizable {
        ReadRequest::MemberList.into()
    } else {
        LocalRequest::MemberList.into()
    })
}

/// Decodes a request to add a member, and gives the member its id.
///
/// # Errors
/// The status the client gets.
pub fn member_add(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let request: pb::MemberAddRequest = form::decode(message)?;
    let peer_urls = check_peer_urls(&request.peer_ur_ls)?;
    Ok(Call::from(MembershipRequest::Add {
        id: joining_member_id(peer_urls.iter().map(String::as_str), (context.wall)()),
        peer_urls,
        is_learner: request.is_learner,
    }))
}

/// Decodes a request to remove a member.
///
/// # Errors
/// The status the client gets.
pub fn member_remove(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::MemberRemoveRequest { id } = form::decode(message)?;
    Ok(MembershipRequest::Remove(MemberId(id)).into())
}

/// Decodes a request to replace a member's peer URLs. etcd does not check these URLs, and its members
/// panic when one cannot be parsed.
///
/// # Errors
/// The status the client gets.
pub fn member_update(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::MemberUpdateRequest = form::decode(message)?;
    Ok(Call::from(MembershipRequest::Update {
        id: MemberId(request.id),
        peer_urls: check_peer_urls(&request.peer_ur_ls)?,
    }))
}

/// Decodes a request to give a learner a vote.
///
/// # Errors
/// The status the client gets.
pub fn member_promote(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::MemberPromoteRequest { id } = form::decode(message)?;
    Ok(MembershipRequest::Promote(MemberId(id)).into())
}

/// Returns the URLs without surrounding blanks, sorted.
pub(super) fn check_peer_urls(given: &[String]) -> Result<Vec<String>, Status> {
    if given.is_empty() {
        return Err(status::BAD_MEMBER_URLS);
    }
    let parsed = given.iter().map(|url| Url::parse(url));
    let mut urls: Vec<Url> = parsed
        .collect::<Result<_, _>>()
        .map_err(|_| status::BAD_MEMBER_URLS)?;
    urls.sort();
    Ok(urls.iter().map(|url| url.as_str().to_owned()).collect())
}

/// Response to MemberList, MemberRemove, MemberUpdate and MemberPromote. Their messages have the same fields under
/// the same numbers, and so the same bytes.
#[must_use]
pub fn member_list_response(
    header: Option<pb::ResponseHeader>,
    members: Vec<Member>,
) -> pb::MemberListResponse {
    pb::MemberListResponse {
        header: without_revision(header),
        members: member_messages(members),
    }
}

/// Response to MemberAdd: the new member, and all members.
#[must_use]
pub fn member_add_response(
    header: Option<pb::ResponseHeader>,
    member: Member,
    members: Vec<Member>,
) -> pb::MemberAddResponse {
    pb::MemberAddResponse {
        header: without_revision(header),
        member: Some(member_message(member)),
        members: member_messages(members),
    }
}

/// Header of this service's responses: etcd leaves the revision out.
fn without_revision(header: Option<pb::ResponseHeader>) -> Option<pb::ResponseHeader> {
    header.map(|header| pb::ResponseHeader {
        revision: 0,
        ..header
    })
}

fn member_messages(members: Vec<Member>) -> Vec<pb::Member> {
    let mut members: Vec<_> = members.into_iter().map(member_message).collect();
    members.sort_by_key(|member| member.id);
    members
}

fn member_message(member: Member) -> pb::Member {
    pb::Member {
        id: member.id.0,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::shard::event::{Request, WriteRequest};
    use prost::Message;

    use super::*;
    use crate::api::test::CONTEXT;

    /// Goal: a new member's URLs are sorted and trimmed, and malformed or missing URLs are refused with
    /// etcd's text, for an added member and for one that moves.
    #[test]
    fn peer_urls() {
        let check = |given: &[&str], expected: Option<&[&str]>| {
            let peer_ur_ls: Vec<String> = given.iter().map(|url| (*url).to_owned()).collect();
            let add = pb::MemberAddRequest {
                peer_ur_ls: peer_ur_ls.clone(),
                is_learner: true,
            };
            let update = pb::MemberUpdateRequest { id: 7, peer_ur_ls };
            let added = member_add(add.encode_to_vec().into(), &CONTEXT);
            let updated = member_update(update.encode_to_vec().into(), &CONTEXT);
            let Some(expected) = expected else {
                assert_eq!(added.unwrap_err(), status::BAD_MEMBER_URLS);
                assert_eq!(updated.unwrap_err(), status::BAD_MEMBER_URLS);
                return;
            };
            let Ok(Call::Ask(Request::Write(WriteRequest::Membership(added)))) = added else {
                panic!("{added:?}");
            };
            let Ok(Call::Ask(Request::Write(WriteRequest::Membership(updated)))) = updated else {
                panic!("{updated:?}");
            };
            let peer_urls: Vec<String> = expected.iter().map(|url| (*url).to_owned()).collect();
            let id = joining_member_id(expected.iter().copied(), (CONTEXT.wall)());
            let expected_add = MembershipRequest::Add {
                id,
                peer_urls: peer_urls.clone(),
                is_learner: true,
            };
            let expected_update = MembershipRequest::Update {
                id: MemberId(7),
                peer_urls,
            };
            assert_eq!((added, updated), (expected_add, expected_update));
        };
        check(
            &[" http://b:2380", "http://a:2380"],
            Some(&["http://a:2380", "http://b:2380"]),
        );
        check(&[], None);
        check(&[""], None);
        check(&["http://a:2380", "b:2380"], None);
        check(&["http://a:2380/path"], None);
        check(&["http://a"], None);
    }
}
