//! `txn`: three lists on the standard input, each ended by an empty line. An input that is cut off runs nothing.

use clap::Args;
use kontiki_client::Client;
use kontiki_etcd::api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, response_op::Response};

use super::kv::{Operation, del_text, put_text};
use super::lease::lease_id;
use crate::connect::flags;
use crate::ctl::output::Printer;
use crate::ctl::quoting::{split_once, unquote, words};
use crate::terminal::failure::{EXIT_INPUT, Failure, Outcome};
use crate::terminal::{print_line, read_line};

#[derive(Args)]
pub(crate) struct Txn {
    /// Print a prompt before each list
    #[arg(long, short)]
    interactive: bool,
}

impl Txn {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let response = client.call(&pb::TxnRequest {
            compare: self.read_list("compares:", |line| {
                comparison(line).ok_or_else(|| invalid(line, r#"mod("key") > "0""#))
            })?,
            success: self.read_list("success requests (get, put, del):", request)?,
            failure: self.read_list("failure requests (get, put, del):", request)?,
        })?;
        let mut parts = vec![Vec::from(if response.succeeded {
            "SUCCESS\n"
        } else {
            "FAILURE\n"
        })];
        parts.extend(response.responses.iter().map(|part| match &part.response {
            Some(Response::ResponseRange(range)) => out.pairs(&range.kvs),
            Some(Response::ResponsePut(put)) => put_text(put, out),
            Some(Response::ResponseDeleteRange(del)) => del_text(del, out),
            Some(Response::ResponseTxn(_)) | None => Vec::new(),
        }));
        out.show(&response, parts.join(&b'\n'))
    }

    fn read_list<T>(&self, prompt: &str, parse: fn(&[u8]) -> Outcome<T>) -> Outcome<Vec<T>> {
        if self.interactive {
            print_line(prompt)?;
        }
        let mut list = Vec::new();
        loop {
            match read_line()?.as_slice() {
                [] => return Ok(list),
                line => list.push(parse(line)?),
            }
        }
    }
}

fn request(line: &[u8]) -> Outcome<pb::RequestOp> {
    let operation = words(line).and_then(|words| flags::parse::<Operation>(words).ok());
    operation
        .ok_or_else(|| invalid(line, r#"put key "a value""#))?
        .request()
}

fn comparison(line: &[u8]) -> Option<pb::Compare> {
    let (target, rest) = split_once(line, |byte| *byte == b'(')?;
    let (key, rest) = unquote(rest)?;
    let rest = rest.strip_prefix(b")")?.trim_ascii_start();
    let (operator, rest) = split_once(rest, u8::is_ascii_whitespace)?;
    let (value, _) = unquote(rest).filter(|(_, rest)| rest.is_empty())?;
    let result = match str::from_utf8(operator).ok()? {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return None,
    };
    let text = String::from_utf8_lossy(&value);
    let number = text.parse().ok();
    let (target, operand) = match str::from_utf8(target).ok()? {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number?)),
        "lease" => (
            CompareTarget::Lease,
            TargetUnion::Lease(lease_id(&text).ok()?),
        ),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        _ => return None,
    };
    Some(pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(operand),
        ..Default::default()
    })
}

fn invalid(line: &[u8], example: &str) -> Failure {
    let line = String::from_utf8_lossy(line);
    Failure::new(
        EXIT_INPUT,
        format!("cannot read `{line}`: expected a line such as `{example}`"),
    )
}
