//! The command line: runs a member, or a command for operators. Internal to Kontiki, without a stable interface.
//!
//! Owns arguments, terminal output and exit codes. Start reading at [`run`].

mod command;
mod ctl;
mod deploy;
pub mod local_cluster;
mod preflight;
pub mod read_mode;
mod tune;

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use kontiki_engine::base::limits::CONFIG_FILE_SIZE_BYTES_MAX;
use kontiki_node::config::{
    self, Config, ConfigError, ConfigErrors, ConfigFile, EXIT_SETTINGS, FixedMemory, Invocation,
    LOCAL_CLUSTER, LocalClusterInvocation, MemoryPlan, READ_MODE, RESTORE, ReadModeInvocation,
    RestoreInvocation,
};
use kontiki_node::io::systemd;
use kontiki_node::{logging, server};

/// Word for the command that shows what a data directory holds.
const INSPECT: &str = "inspect";
/// Word for the command that fails if a data directory is damaged.
const VERIFY: &str = "verify";
/// Word for the command that salvages or cuts damaged data.
const RECOVER: &str = "recover";
/// Flag that confirms the loss.
const ACCEPT_CUT: &str = "--accept-cut";
/// Flag that names the directory for the salvaged data.
const SALVAGE: &str = "--salvage";

/// Runs the command that the arguments of this process name.
pub fn run() -> ExitCode {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == ctl::CTL)
    {
        return ctl::run(std::env::args_os().skip(2));
    }
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == "backup")
    {
        return ctl::run(std::env::args_os().skip(1));
    }
    let words = match words() {
        Ok(words) => words,
        Err(error) => return refuse("kontiki", &error.into()),
    };
    match words.split_first() {
        Some((word, words)) if word == LOCAL_CLUSTER => run_local_cluster(words),
        Some((word, words)) if word == READ_MODE => run_read_mode(words),
        Some((word, words)) if word == INSPECT => run_inspect(words, false),
        Some((word, words)) if word == VERIFY => run_inspect(words, true),
        Some((word, words)) if word == RECOVER => run_recover(words),
        Some((word, words)) if word == RESTORE => run_restore(words),
        Some((word, words)) if word == "preflight" => command::run(word, words, preflight::run),
        Some((word, words)) if word == "deploy" => command::run(word, words, deploy::run),
        Some((word, words)) if word == "tune" => command::run(word, words, tune::run),
        Some((word, [])) if word == "manual" => print(&config::manual()),
        Some((word, [])) if word == "completion" => print(&config::completion()),
        _ => run_member(&words),
    }
}

fn run_member(words: &[String]) -> ExitCode {
    let (mut config, notices) = match read_configuration(words) {
        Ok(Invocation::Run(config, notices)) => (config, notices),
        Ok(Invocation::Print(text)) => return print(&text),
        Err(errors) => return refuse("kontiki", &errors),
    };
    let logging = match logging::start(&config.log) {
        Ok(logging) => logging,
        Err(error) => return fail(&error),
    };
    logging::log_notices(&notices);
    // Otherwise freed memory returns to the kernel only when more is asked for.
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        tracing::warn!("freed memory stays with this process: {error}");
    }
    let memory = plan_memory(&config);
    let memory_budget_bytes = memory.budget_bytes;
    config.memory_budget_bytes = Some(memory_budget_bytes);
    tracing::info!(
        name = %config.name,
        data_dir = %config.data_dir.display(),
        version = config::KONTIKI_VERSION,
        etcd_version = config::ETCD_VERSION,
        memory_budget_bytes,
        "starting a member"
    );
    if let Some(shortage) = memory.shortage {
        tracing::warn!("{shortage}");
    }
    let outcome = server::run(*config);
    if let Err(error) = &outcome {
        tracing::error!("{error}");
    }
    // Writes the lines that wait.
    drop(logging);
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

/// Shows what the data of a stopped member holds. With `fails`, damage is an error.
fn run_inspect(words: &[String], fails: bool) -> ExitCode {
    match read_configuration(words) {
        Ok(Invocation::Run(config, _)) => match server::inspect(&config) {
            Ok(report) if fails && report.is_damaged => {
                print(&report.text);
                ExitCode::FAILURE
            }
            Ok(report) => print(&report.text),
            Err(error) => fail(&error),
        },
        Ok(Invocation::Print(text)) => print(&text),
        Err(errors) => refuse("kontiki", &errors),
    }
}

/// Salvages or cuts damaged data that the other members cannot restore.
fn run_recover(words: &[String]) -> ExitCode {
    let (mut target, mut is_confirmed, mut flags) = (None, false, Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((SALVAGE, path)) => target = Some(path),
            None if word == SALVAGE => target = Some(words.next().map_or("", String::as_str)),
            None if word == ACCEPT_CUT => is_confirmed = true,
            _ => flags.push(word.clone()),
        }
    }
    let is_path = |path: &str| !path.is_empty() && !path.starts_with('-');
    let invocation = read_configuration(&flags);
    let prints = matches!(invocation, Ok(Invocation::Print(_)));
    if !prints && (is_confirmed == target.is_some() || !target.is_none_or(is_path)) {
        eprintln!(
            "kontiki: recover needs one of two flags. {SALVAGE} DIRECTORY copies all that holds into a new directory. \
             {ACCEPT_CUT} deletes the damaged end of a log, with all writes in it, for ever"
        );
        return ExitCode::from(EXIT_SETTINGS);
    }
    match invocation {
        Ok(Invocation::Run(config, _)) => match target {
            Some(target) => server::salvage(&config, Path::new(target))
                .map_or_else(|error| fail(&error), |lines| print(&lines)),
            None => {
                server::accept_cut(&config).map_or_else(|error| fail(&error), |lines| print(&lines))
            }
        },
        Ok(Invocation::Print(text)) => print(&text),
        Err(errors) => refuse("kontiki", &errors),
    }
}

/// Prints to standard output. Ignores errors, because a reader such as `head` may close early.
fn print(text: &str) -> ExitCode {
    let _ = io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Reports a wrong command line or configuration. `command` is the program with the word of its command.
fn refuse(command: &str, errors: &ConfigErrors) -> ExitCode {
    eprintln!("kontiki: {errors}\n{command} --help lists all flags");
    systemd::report_failure(&errors.to_string());
    ExitCode::from(errors.exit_code())
}

fn fail(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("kontiki: {error}");
    systemd::report_failure(&error.to_string());
    ExitCode::from(EXIT_SETTINGS)
}

fn run_local_cluster(words: &[String]) -> ExitCode {
    match config::parse_local_cluster(words) {
        Ok(LocalClusterInvocation::Run(cluster)) => match local_cluster::run(cluster) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
        Ok(LocalClusterInvocation::Print(text)) => print(text),
        Err(error) => refuse("kontiki local-cluster", &error.into()),
    }
}

fn run_read_mode(words: &[String]) -> ExitCode {
    match config::parse_read_mode(words) {
        Ok(ReadModeInvocation::Run(command)) => match read_mode::run(&command) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
        Ok(ReadModeInvocation::Print(text)) => print(text),
        Err(error) => refuse("kontiki read-mode", &error.into()),
    }
}

fn run_restore(words: &[String]) -> ExitCode {
    match config::parse_restore(words) {
        Ok(RestoreInvocation::Run(command)) => match server::restore(&command) {
            Ok(line) => print(&line),
            Err(error) => fail(&error),
        },
        Ok(RestoreInvocation::Print(text)) => print(text),
        Err(error) => refuse("kontiki restore", &error.into()),
    }
}

/// Returns the command line without the program's name.
fn words() -> Result<Vec<String>, ConfigError> {
    let text = |(position, word): (usize, OsString)| {
        let position = position + 1;
        word.into_string()
            .map_err(|_| ConfigError::NotUtf8 { position })
    };
    std::env::args_os().skip(1).enumerate().map(text).collect()
}

/// Parses command line, environment and configuration file.
fn read_configuration(words: &[String]) -> Result<Invocation, ConfigErrors> {
    // The lossy form of a variable that is not UTF-8 is no valid value, and shows the fault in the message.
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| {
            (
                name.to_string_lossy().into_owned(),
                value.to_string_lossy().into_owned(),
            )
        })
        .filter(|(name, _)| name.starts_with("ETCD_") || name.starts_with("KONTIKI_"))
        .collect();
    let Some(path) = config::config_file(words, &environment) else {
        return config::parse(words, &environment, None);
    };
    let unreadable = |reason: String| ConfigError::FileUnreadable {
        path: path.clone(),
        reason,
    };
    let mut bytes = Vec::new();
    std::fs::File::open(&path)
        .and_then(|file| {
            file.take(CONFIG_FILE_SIZE_BYTES_MAX + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|error| unreadable(error.to_string()))?;
    if bytes.len() as u64 > CONFIG_FILE_SIZE_BYTES_MAX {
        let reason = format!("it is larger than {CONFIG_FILE_SIZE_BYTES_MAX} bytes");
        return Err(unreadable(reason).into());
    }
    config::parse(
        words,
        &environment,
        Some(&ConfigFile {
            path: &path,
            bytes: &bytes,
        }),
    )
}

/// Computes the memory budget from the limits of this machine and of this process's control groups.
fn plan_memory(config: &Config) -> MemoryPlan {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits: Vec<String> = groups
        .lines()
        .flat_map(memory_limit_files)
        .filter_map(|path| read(&path))
        .collect();
    let meminfo = read(Path::new("/proc/meminfo"));
    let limit = config::memory_limit(meminfo.as_deref(), limits.iter().map(String::as_str));
    let core_count = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let fixed =
        FixedMemory::new(core_count).with_prefixes(server::prefixes_of(config).texts().len());
    MemoryPlan::new(limit, fixed, config.memory_budget_bytes)
}

/// Returns the files with the memory limits of one line of `/proc/self/cgroup` (`id:controllers:path`), from the group
/// up to the root. In a container the path may be the host's; then only the root's file exists.
fn memory_limit_files(group: &str) -> Vec<PathBuf> {
    let mut parts = group.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
        return Vec::new();
    };
    let (root, file) = match controllers {
        "" => ("/sys/fs/cgroup", "memory.max"),
        v1 if v1.split(',').any(|name| name == "memory") => {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let group = Path::new(path.trim_start_matches('/'));
    group
        .ancestors()
        .map(|ancestor| Path::new(root).join(ancestor).join(file))
        .collect()
}
