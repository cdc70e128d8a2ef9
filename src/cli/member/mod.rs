//! Runs a member: reads its flags, variables and configuration file, starts logging, and plans its memory.

mod limits;
pub mod local_cluster;
pub(crate) mod offline;

use std::path::Path;
use std::process::ExitCode;

use kontiki_datadir::directory::may_exist;
use kontiki_engine::base::limits::CONFIG_FILE_SIZE_BYTES_MAX;
use kontiki_host::permission;
use kontiki_node::config::{
    self, Config, ConfigError, ConfigErrors, ConfigFile, Invocation, Notice,
};
use kontiki_node::logging::{self, LoggingError};
use kontiki_node::server;
use kontiki_runtime::io::fatal::FATAL_TARGET;
use kontiki_runtime::io::memory_budget;

use self::limits::MemoryLimit;
use crate::etcd_names::{self, Program};
use crate::terminal::output::{fail, finish};
use crate::terminal::read_at_most;

/// Sets the memory budget that a start would have, so that a command packs the state as far as the member did.
pub(crate) fn plan_offline_memory(config: &mut Config) {
    let limit = MemoryLimit::read(Path::new("/"));
    memory_budget::set(server::plan_memory(config, limit.bytes).budget_bytes);
}

/// Runs a member until it is told to stop.
pub(crate) fn serve(mut config: Config, notices: Vec<Notice>) -> ExitCode {
    kontiki_runtime::io::heap::begin_small();
    let logging = match logging::start(&config.log) {
        Ok(logging) => logging,
        Err(LoggingError::Open { path, source }) => {
            let source = permission::explain(path.as_ref(), source);
            return fail(LoggingError::Open { path, source });
        }
        Err(error) => return fail(error),
    };
    logging::log_notices(&notices);
    // Otherwise freed memory returns to the kernel only when more is asked for.
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        tracing::warn!("cannot start the thread that returns freed memory to the kernel: {error}");
    }
    let limit = MemoryLimit::read(Path::new("/"));
    for error in &limit.errors {
        tracing::warn!(
            "cannot read {error}; the default memory budget ignores any limit in that file: make it readable, or set \
             --memory-budget-bytes"
        );
    }
    let memory = server::plan_memory(&mut config, limit.bytes);
    let memory_budget_bytes = memory.budget_bytes;
    memory_budget::set(memory_budget_bytes);
    if config.memory_budget_bytes.is_none()
        && let Err(error) = limit.follow(memory)
    {
        return fail(format!("cannot start a thread: {error}"));
    }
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
    let has_etcd_data = config
        .wal_dir
        .iter()
        .chain([&config.data_dir])
        .any(|path| may_exist(&path.join("member")));
    let outcome = server::run(config);
    match &outcome {
        // Bitnami's start script deletes the data directory after a fatal line.
        Err(error) if has_etcd_data || error.is_locked() => tracing::error!("{error}"),
        Err(error) => tracing::error!(target: FATAL_TARGET, "{error}"),
        Ok(()) => {}
    }
    // Flushes the buffered lines.
    drop(logging);
    finish(outcome)
}

/// Parses command line, environment and configuration file.
pub(crate) fn read_configuration(words: &[String]) -> Result<Invocation, ConfigErrors> {
    let environment = config::environment(words, std::env::vars_os())?;
    let path = config::config_file(words, &environment);
    let bytes = path.as_deref().map(read_file).transpose()?;
    let file = path.as_deref().zip(bytes.as_deref());
    let file = file.map(|(path, bytes)| ConfigFile { path, bytes });
    let mut invocation = config::parse(words, &environment, file.as_ref())?;
    match (Program::current(), &mut invocation) {
        (Program::Etcd, Invocation::Print(text)) => {
            *text = etcd_names::with_etcd_version_first(text);
        }
        (program, Invocation::Run(config, _))
            if program == Program::Etcd || config.flags.is_on("import-etcd-data") =>
        {
            etcd_names::use_default_of_etcd(config);
        }
        _ => {}
    }
    Ok(invocation)
}

fn read_file(path: &str) -> Result<Vec<u8>, ConfigErrors> {
    let unreadable = |reason: String| ConfigError::FileUnreadable {
        path: path.to_owned(),
        reason,
    };
    let bytes = std::fs::File::open(path)
        .and_then(|file| read_at_most(file, CONFIG_FILE_SIZE_BYTES_MAX))
        .map_err(|error| unreadable(permission::explain(path.as_ref(), error).to_string()))?;
    bytes.ok_or_else(|| {
        let reason = format!("it is larger than {CONFIG_FILE_SIZE_BYTES_MAX} bytes");
        unreadable(reason).into()
    })
}
