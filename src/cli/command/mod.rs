//! The tree of all commands, and the dispatch to them.

pub mod help;
mod syntax;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use kontiki_node::config::{
    self, Config, ConfigError, EXIT_SETTINGS, EXIT_USAGE, Invocation, Notice,
};

use self::help::Shell;
use crate::connect::cobra;
use crate::connect::flags::{
    with_cobra_rules, with_etcdctl_rules, with_go_values, with_help_layout,
};
use crate::etcd_names::Program;
use crate::member::{self, local_cluster, offline};
use crate::terminal::failure::error_text;
use crate::terminal::output::{exit, fail, finish, print};
use crate::{backup, ctl, deploy, gateway, history, migrate, preflight, read_mode, tune};

/// A replicated key-value store with etcd's v3 API. Without a command, runs a member
#[derive(Parser)]
#[command(name = "kontiki", bin_name = "kontiki", after_help = help::NOTES)]
#[command(override_usage = "kontiki [FLAGS]\n       kontiki <COMMAND>")]
enum Command {
    /// Read and write keys, and administer a cluster: the commands of etcdctl and etcdutl
    #[command(after_help = "Examples:
  kontiki ctl put greeting hello
  kontiki ctl --endpoints 10.0.0.1:2379 endpoint status -w table")]
    Ctl(Box<ctl::CommandLine>),
    /// Run a cluster on this machine, until Ctrl-C
    #[command(after_help = "Example:
  kontiki local-cluster --members 5 --port 3379 -- --log-level=debug")]
    LocalCluster(local_cluster::LocalCluster),
    /// Run a TCP proxy beside an application, which moves its connections away from a failed member
    #[command(
        subcommand,
        after_help = "Example:
  kontiki gateway start --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379"
    )]
    Gateway(gateway::Gateway),
    /// Check whether this host suits a member, and measure the sync latency of its disk
    #[command(after_help = "Example:
  kontiki preflight --data-dir /var/lib/kontiki --strict")]
    Preflight(preflight::Arguments),
    /// Install, upgrade, change or remove a cluster over ssh
    #[command(after_help = "Without --apply, only prints the plan.

Example:
  kontiki deploy inventory.yaml --apply")]
    Deploy(deploy::Arguments),
    /// Explain why a member is not ready, or why requests were slow
    #[command(after_help = "Example:
  kontiki explain --endpoints 10.0.0.1:2379 --seconds 60")]
    Explain(Box<ctl::Explain>),
    /// Recommend a heartbeat interval and an election timeout for a running cluster
    #[command(
        after_help = "Name all members in --endpoints. Without --apply, their metrics URLs work too.

Example:
  kontiki tune --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379"
    )]
    Tune(Box<tune::Arguments>),
    /// Show or change the heartbeat interval and the election timeout of a running cluster
    #[command(after_help = "Example:
  kontiki timeouts set --heartbeat-interval 15 --election-timeout 150 --endpoints 10.0.0.1:2379")]
    Timeouts(Box<ctl::timeouts::Timeouts>),
    /// Limit the bytes, the keys and the rate of writes under a prefix
    #[command(after_help = "Example:
  kontiki quota set /apps/shop/ --bytes 100MB --keys 50000 --writes 200/s --endpoints 10.0.0.1:2379")]
    Quota(Box<ctl::quota::Quotas>),
    /// Show or change how a cluster confirms linearizable reads
    #[command(after_help = read_mode::NOTES)]
    ReadMode(Box<read_mode::ReadModeCommand>),
    /// Save a snapshot of each shard of a member in a new directory, or follow a cluster and save every revision
    #[command(after_help = "Examples:
  kontiki backup /backups/monday --endpoints 10.0.0.1:2379
  kontiki backup /backups/last --data-dir /var/lib/kontiki/data
  kontiki backup --follow s3://backups/production --endpoints 10.0.0.1:2379,10.0.0.2:2379")]
    Backup(Box<ctl::Backup>),
    /// List the changes of a key or a prefix, from a cluster or a continuous backup
    #[command(after_help = "Examples:
  kontiki history /config/app --diff
  kontiki history /config/ --prefix --from /backups/production --since 2027-01-31T14:00:00Z")]
    History(Box<history::History>),
    /// Take back a revision, or return a prefix to an earlier point, by new writes
    #[command(
        after_help = "Without --apply, only prints the plan. Keys with leases always stay as they are.

Examples:
  kontiki undo --revision 4711
  kontiki undo --prefix /config/ --to-time 2027-01-31T14:05:00Z --from /backups/production"
    )]
    Undo(Box<history::Undo>),
    /// Move in from a running etcd or Kontiki without downtime
    #[command(after_help = "Example:
  kontiki migrate start --from 10.0.0.1:2379 --endpoints 10.0.1.1:2379")]
    Migrate(Box<migrate::Migrate>),
    /// Create the data directory of a new member from a snapshot or a backup
    #[command(after_help = backup::NOTES)]
    Restore(Box<backup::Restore>),
    /// Show the contents of a stopped member's data directory
    #[command(after_help = "Accepts all flags and variables of a member.

Example:
  kontiki inspect --data-dir /var/lib/kontiki/data")]
    Inspect(offline::Inspect),
    /// Check a stopped member's data directory; exit 1 on data loss
    #[command(after_help = "Accepts all flags and variables of a member.

Example:
  kontiki verify --data-dir /var/lib/kontiki/data")]
    Verify(offline::Inspect),
    /// Salvage or truncate damaged data that no other member can restore
    #[command(after_help = "Accepts all flags and variables of a member.

Example:
  kontiki recover --data-dir /var/lib/kontiki/data --salvage /var/lib/kontiki/salvaged")]
    Recover(offline::Recover),
    /// Print the completion script for a shell
    #[command(after_help = "Example:
  source <(kontiki completion bash)")]
    Completion {
        #[arg(default_value = "bash")]
        shell: Shell,
    },
    /// Print the manual page
    #[command(after_help = "Example:
  kontiki manual | man -l -")]
    Manual,
    /// Print the versions of Kontiki and of its etcd API
    #[command(after_help = "Example:
  kontiki version")]
    Version,
}

/// Returns all commands. The tree has a member's flags for help and completion, but never parses them.
pub(crate) fn tree() -> clap::Command {
    with_help_layout(Command::command())
        .args_override_self(true)
        .args(help::member_flags())
        .mut_subcommands(|command| match command.get_name() {
            "ctl" => ctl::with_examples(with_etcdctl_rules(command)),
            // Unlike in etcdctl, the last --endpoints counts, and a connection may take longer.
            "read-mode" => with_etcdctl_rules(command)
                .mut_arg("dial_timeout", |flag| flag.default_value("5s"))
                .mut_arg("endpoints", |flag| flag.action(clap::ArgAction::Set)),
            "backup" | "explain" | "history" | "migrate" | "quota" | "timeouts" | "undo" => {
                with_etcdctl_rules(command)
            }
            // By Go's rules, `--ssh --yes` would name the command `--yes`.
            "tune" => with_etcdctl_rules(command).mut_args(|flag| match flag.is_global_set() {
                true => flag,
                false => flag.allow_hyphen_values(false),
            }),
            "gateway" => with_cobra_rules(command),
            "local-cluster" | "restore" => command.mut_args(with_go_values),
            "inspect" | "verify" | "recover" => command.args(help::directory_flags()),
            _ => command,
        })
}

/// Runs a command line without the program's name.
pub(crate) fn run(program: Program, words: Vec<OsString>) -> ExitCode {
    // Keys and values need not be UTF-8, and the exit codes are those of etcdctl.
    match (program, words.first().and_then(|word| word.to_str())) {
        (Program::Etcdctl, _) => return ctl::run_as_etcdctl(&tree(), words, ctl_usage),
        (Program::Etcdutl, _) => return ctl::run_as_etcdutl(words),
        (
            Program::Kontiki,
            Some(
                "ctl" | "backup" | "explain" | "history" | "migrate" | "quota" | "timeouts"
                | "undo",
            ),
        ) => {
            return parse(words).map_or_else(ctl::reject, |command| command.run(&[]));
        }
        (_, Some("gateway")) => {
            return parse(words).map_or_else(
                |error| reject("gateway", &error),
                |command| command.run(&[]),
            );
        }
        (Program::Etcd, Some("grpc-proxy")) => {
            let text = "`etcd grpc-proxy` is not implemented: run etcd's own program, which works in front of Kontiki";
            return exit(EXIT_USAGE, text);
        }
        _ => {}
    }
    let text = |(position, word): (usize, OsString)| {
        word.into_string()
            .map_err(|_| ConfigError::NotUtf8 { position })
    };
    let words: Vec<String> = match (1..).zip(words).map(text).collect() {
        Ok(words) => words,
        Err(error) => return exit(EXIT_USAGE, error),
    };
    let is_command =
        |word: &&String| program == Program::Kontiki && word.starts_with(char::is_alphanumeric);
    let Some(name) = words.first().filter(is_command) else {
        return with_configuration(None, &words, member::serve);
    };
    let (own, member_flags) = match name.as_str() {
        "local-cluster" | "read-mode" | "restore" => (syntax::normalize(&words), Vec::new()),
        "inspect" | "verify" | "recover" => syntax::split_member_flags(&words),
        "help" if matches!(&words[1..], [flag] if flag == "--help" || flag == "-h") => {
            return print(&help::usage());
        }
        _ => (words.clone(), Vec::new()),
    };
    match parse(own.into_iter().map(OsString::from).collect()) {
        Ok(command) => command.run(&member_flags),
        Err(error) => reject(name, &error),
    }
}

fn ctl_usage() -> String {
    help::usage_of(Some("ctl"))
}

fn parse(mut words: Vec<OsString>) -> Result<Command, clap::Error> {
    let tree = tree();
    if let Some(ctl) = tree.find_subcommand("ctl").filter(|_| words[0] == "ctl") {
        let rest = cobra::normalize(ctl, words.split_off(1));
        words.extend(rest);
    }
    Command::from_arg_matches(&tree.no_binary_name(true).try_get_matches_from(words)?)
}

/// Prints the help that was requested, or the error in the command line of the command `name`.
fn reject(name: &str, error: &clap::Error) -> ExitCode {
    let unknown = error.get(ContextKind::InvalidSubcommand);
    if let Some(hint) = unknown.and_then(|word| help::ctl_hint(&word.to_string())) {
        return exit(EXIT_USAGE, hint);
    }
    let code = match (name, error.kind()) {
        (_, ErrorKind::DisplayHelp) => return print(&error.to_string()),
        ("restore", ErrorKind::MissingRequiredArgument | ErrorKind::ValueValidation) => {
            EXIT_SETTINGS
        }
        _ => EXIT_USAGE,
    };
    exit(code, error_text(error))
}

/// Calls `work` with the configuration of a member, unless `flags` are invalid or request the help or the version.
/// `command` is the name of the command that has these flags.
fn with_configuration(
    command: Option<&str>,
    flags: &[String],
    work: impl FnOnce(Config, Vec<Notice>) -> ExitCode,
) -> ExitCode {
    match member::read_configuration(flags) {
        Ok(Invocation::Run(config, notices)) => work(*config, notices),
        Ok(Invocation::Help) => print(&help::usage_of(command)),
        Ok(Invocation::Print(text)) => print(&text),
        Err(errors) => {
            let code = exit(errors.exit_code(), &errors);
            for hint in errors.as_slice().iter().filter_map(help::hint) {
                eprintln!("{hint}");
            }
            eprintln!("kontiki --help lists all flags");
            code
        }
    }
}

impl Command {
    fn run(self, member_flags: &[String]) -> ExitCode {
        let inspect = |name, flags: offline::Inspect, on_loss| {
            with_configuration(Some(name), member_flags, |mut config, _| {
                member::plan_offline_memory(&mut config);
                flags.run(&config, on_loss)
            })
        };
        match self {
            Command::Ctl(line) => line.run(ctl_usage),
            Command::LocalCluster(cluster) => finish(local_cluster::run(&cluster)),
            Command::Gateway(gateway) => gateway.run(),
            Command::Preflight(arguments) => finish(preflight::run(arguments)),
            Command::Deploy(arguments) => finish(deploy::run(arguments)),
            Command::Explain(explain) => explain.run(ctl_usage),
            Command::Tune(arguments) => finish(tune::run(*arguments)),
            Command::Timeouts(timeouts) => timeouts.run(),
            Command::Quota(quota) => quota.run(),
            Command::ReadMode(command) => finish(read_mode::run(&command)),
            Command::Backup(backup) => backup.run(),
            Command::History(history) => history.run(),
            Command::Undo(undo) => undo.run(),
            Command::Migrate(migrate) => migrate.run(),
            Command::Restore(arguments) => arguments.run(),
            Command::Inspect(flags) => inspect("inspect", flags, ExitCode::SUCCESS),
            Command::Verify(flags) => inspect("verify", flags, ExitCode::FAILURE),
            Command::Recover(recover) => match recover.check(member_flags) {
                Ok(()) => with_configuration(Some("recover"), member_flags, |mut config, _| {
                    member::plan_offline_memory(&mut config);
                    recover.run(&config)
                }),
                Err(text) => fail(text),
            },
            Command::Completion { shell } => print(&help::completion(shell)),
            Command::Manual => print(&help::manual()),
            Command::Version => print(&config::version()),
        }
    }
}

#[cfg(test)]
mod tests {
    /// Goal: no two flags of a command collide, and every flag that a rule names exists.
    #[test]
    fn the_tree_is_consistent() {
        super::tree().debug_assert();
    }

    /// Goal: no flag of an experiment takes the next flag as its value.
    #[test]
    fn tune_keeps_flags_apart() {
        let parse = |line: &str| super::tree().try_get_matches_from(line.split(' '));
        let matches = parse("kontiki tune --prove --ssh --yes --password -x").unwrap();
        let tune = matches.subcommand_matches("tune").unwrap();
        assert_eq!(tune.get_one::<String>("ssh").unwrap(), "ssh");
        assert!(tune.get_flag("yes"));
        assert!(parse("kontiki tune --prove --out --ssh").is_err());
    }
}
