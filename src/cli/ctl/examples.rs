//! Examples for the help of each `ctl` command.

use clap::Command;

/// One command line per line, without `kontiki ctl`.
const EXAMPLES: &str = "\
get /app/ --prefix --keys-only
put /app/mode fast
del /app/ --prefix
txn --interactive
compaction 1200
watch /app/ --prefix --rev 1200
lease grant 60
lease revoke 694d8a3f1c2b7e05
lease timetolive 694d8a3f1c2b7e05 --keys
lease list
lease keep-alive 694d8a3f1c2b7e05
lock migration ./migrate.sh
elect scheduler host-1
make-mirror 10.0.1.1:2379 --prefix /app/
copy-v2 10.0.1.1:2379
member add m4 --peer-urls http://10.0.0.4:2380 --learner
member remove 8e9e05c52164694d
member update 8e9e05c52164694d --peer-urls http://10.0.0.5:2380
member promote 8e9e05c52164694d
member list -w table
endpoint health --cluster
endpoint status --cluster -w table
endpoint hashkv --cluster
alarm list
alarm disarm
defrag --cluster
move-leader 8e9e05c52164694d
downgrade validate 3.6
downgrade enable 3.6
downgrade cancel
snapshot save monday.db
snapshot status monday.db -w table
snapshot restore monday.db --data-dir /var/lib/kontiki/data
hashkv monday.db
auth enable
auth disable --user root
auth status
user add ann
user delete ann
user get ann --detail
user list
user passwd ann
user grant-role ann reader
user revoke-role ann reader
role add reader
role delete reader
role get reader
role list
role grant-permission reader read /app/ --prefix
role revoke-permission reader /app/ --prefix
check perf --load s
check datascale --load s
shards -w table
backup /backups/monday
top --endpoints 10.0.0.1:2379
usage /registry/ --depth 2 --cluster
explain --endpoints 10.0.0.1:2379
version";

/// Adds to each command below `ctl` the examples that begin with its words.
pub(crate) fn with_examples(ctl: Command) -> Command {
    ctl.mut_subcommands(|command| add(command, ""))
}

fn add(command: Command, parents: &str) -> Command {
    let words = format!("{parents}{} ", command.get_name());
    let own = EXAMPLES.lines();
    let own = own.filter(|line| format!("{line} ").starts_with(&words));
    let lines: String = own.map(|line| format!("\n  kontiki ctl {line}")).collect();
    let command = match lines.is_empty() {
        true => command,
        false => command.after_help(format!("Example:{lines}")),
    };
    command.mut_subcommands(|inner| add(inner, &words))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tree;

    /// Goal: every listed command has an example, and every example is a valid command line.
    #[test]
    fn all_commands_have_valid_examples() {
        let whole = tree();
        let ctl = whole.find_subcommand("ctl").unwrap();
        let mut commands: Vec<_> = ctl.get_subcommands().collect();
        while let Some(command) = commands.pop() {
            let name = command.get_name();
            assert!(
                command.is_hide_set() || command.get_after_help().is_some(),
                "{name}"
            );
            commands.extend(command.get_subcommands());
        }
        for line in EXAMPLES.lines() {
            let words = ["kontiki", "ctl"].into_iter().chain(line.split(' '));
            if let Err(error) = tree().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
        }
    }
}
