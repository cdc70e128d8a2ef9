//! The program `kontiki`: the allocator, and the entry to the command line.

mod allocator;

use std::process::ExitCode;

const _: () = assert!(
    !kontiki_engine::base::planted::IS_COMPILED_IN,
    "a server is not built with the feature `planted`: its defects are for the simulator"
);

fn main() -> ExitCode {
    allocator::install_hooks();
    kontiki_node::commit::set(env!("SOURCE_COMMIT"));
    kontiki_cli::run()
}
