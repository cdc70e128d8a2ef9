//! `watch`: a watch from the command line, or several from the standard input.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use clap::Parser;
use kontiki_client::Client;
use kontiki_etcd::api::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kontiki_etcd::api::pb::mvccpb::Event;

use crate::connect::flags::{self, variable};
use crate::connect::keys::{bytes, prefix_range};
use crate::connect::watches::{Watches, cancel_reason};
use crate::ctl::output::Printer;
use crate::ctl::quoting::{quote, words};
use crate::terminal::failure::{EXIT_INTERRUPTED, Failure, Outcome};
use crate::terminal::{print_line, read_line};

/// Lines that are read ahead.
const INPUT_LINES_MAX: usize = 64;

#[derive(Parser)]
pub(crate) struct Watch {
    /// Key, or first key of a range; without it, ETCDCTL_WATCH_KEY
    key: Option<OsString>,
    /// First key after the range; without it, ETCDCTL_WATCH_RANGE_END
    range_end: Option<OsString>,
    /// Command for each event, with ETCD_WATCH_REVISION, _EVENT_TYPE, _KEY and _VALUE
    #[arg(last = true)]
    command: Vec<OsString>,
    /// Read lines with `watch ...` and `progress` from the standard input
    #[arg(long, short)]
    interactive: bool,
    /// All keys that begin with the key
    #[arg(long)]
    prefix: bool,
    /// First revision; 0 for the next
    #[arg(long, default_value_t)]
    rev: i64,
    /// Print the pair before each event, too
    #[arg(long)]
    prev_kv: bool,
    /// Print the revision from time to time while nothing changes
    #[arg(long)]
    progress_notify: bool,
}

#[derive(Parser)]
enum Line {
    Watch(Watch),
    Progress,
}

impl Watch {
    pub(super) fn run(self, client: Client, out: Printer) -> Outcome {
        let mut watches = Watches::new(client);
        if self.interactive {
            return interact(watches, out);
        }
        watches.add(self.request()?);
        loop {
            for (_, response) in watches.poll()? {
                self.show(&response, out)?;
                if response.canceled {
                    return Err(Failure::new(
                        EXIT_INTERRUPTED,
                        "watch is canceled by the server",
                    ));
                }
            }
        }
    }

    fn request(&self) -> Outcome<WatchCreateRequest> {
        let (key, range_end) = match (
            &self.key,
            variable("ETCDCTL_WATCH_KEY"),
            variable("ETCDCTL_WATCH_RANGE_END"),
        ) {
            (Some(key), None, None) => (bytes(key), self.range_end.clone()),
            (None, Some(key), range_end) => (bytes(&key), range_end),
            _ => {
                return Err(Failure::arguments(
                    "watch needs its keys either as arguments or in ETCDCTL_WATCH_KEY",
                ));
            }
        };
        let (key, range_end) = match (self.prefix, range_end) {
            (true, Some(_)) => {
                return Err(Failure::arguments(
                    "--prefix cannot be combined with a range end",
                ));
            }
            (true, None) => prefix_range(&key),
            (false, range_end) => (key, bytes(&range_end.unwrap_or_default())),
        };
        Ok(WatchCreateRequest {
            key,
            range_end,
            start_revision: self.rev,
            progress_notify: self.progress_notify,
            prev_kv: self.prev_kv,
            ..Default::default()
        })
    }

    fn show(&self, response: &WatchResponse, out: Printer) -> Outcome {
        let revision = response.header.unwrap_or_default().revision;
        if response.canceled {
            eprintln!("watch was canceled ({})", cancel_reason(response));
        } else if response.events.is_empty() {
            print_line(format!("progress notify: {revision}"))?;
        }
        let mut text = Vec::new();
        for event in &response.events {
            text.extend(format!("{}\n", event.r#type().as_str_name()).bytes());
            text.extend(out.pairs(event.prev_kv.iter().chain(&event.kv)));
        }
        out.show(response, text)?;
        response
            .events
            .iter()
            .try_for_each(|event| self.execute(event, revision))
    }

    fn execute(&self, event: &Event, revision: i64) -> Outcome {
        let (Some((program, arguments)), Some(pair)) = (self.command.split_first(), &event.kv)
        else {
            return Ok(());
        };
        let status = Command::new(program)
            .args(arguments)
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", quote(event.r#type().as_str_name()))
            .env("ETCD_WATCH_KEY", quote(&pair.key))
            .env("ETCD_WATCH_VALUE", quote(&pair.value))
            .stdin(Stdio::null())
            .status();
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Failure::error(format!("{}: {status}", program.display()))),
            Err(error) => Err(Failure::error(format!("{}: {error}", program.display()))),
        }
    }
}

/// Serves the lines of the standard input until it ends.
fn interact(mut watches: Watches, out: Printer) -> Outcome {
    let (sender, lines) = mpsc::sync_channel(INPUT_LINES_MAX);
    std::thread::spawn(move || while sender.send(read_line()).is_ok() {});
    let mut added = Vec::new();
    loop {
        for line in lines.try_iter() {
            let typed = line?;
            let line = String::from_utf8_lossy(&typed);
            match words(&typed).and_then(|words| flags::parse(words).ok()) {
                Some(Line::Progress) => watches.request_progress(),
                Some(Line::Watch(watch)) => match watch.request() {
                    Ok(request) => {
                        watches.add(request);
                        added.push(watch);
                    }
                    Err(failure) => eprintln!("Invalid command {line} ({failure})"),
                },
                None => eprintln!("Invalid command {line} (only support watch)"),
            }
        }
        for (index, response) in watches.poll()? {
            added[index].show(&response, out)?;
        }
    }
}
