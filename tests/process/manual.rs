//! The manual is true: its commands print what it shows, and its links, paths and quoted messages exist.

mod references;
mod terminal;

use std::fs;
use std::path::Path;

use self::terminal::Terminal;

/// Commands that the test cannot run: Cargo has built the program, and is running the tests.
const NOT_RUN: [&str; 2] = ["cargo build --release", "cargo test"];
/// Ends a command that keeps running while later ones run. A line `^C` stops the newest such command.
const KEEPS_RUNNING: &str = "# runs until Ctrl-C";

/// Goal: the quick start works as shown.
#[test]
fn readme_commands() {
    run_page("README.md", 3);
}

/// Goal: the tutorial works as shown, from its first command to its last.
#[test]
fn tutorial_commands() {
    run_page("docs/start/tutorial.md", 25);
}

/// Runs the `console` blocks of a page. `command_count_min` catches a page whose blocks are no longer recognised.
fn run_page(page: &str, command_count_min: usize) {
    let mut terminal = Terminal::new();
    let mut command_count = 0;
    for step in steps(&read(&root().join(page))) {
        match step {
            Step::Interrupt => terminal.interrupt(),
            Step::Command { text, .. } if NOT_RUN.contains(&text.as_str()) => {}
            Step::Command { text, output } => {
                match text.strip_suffix(KEEPS_RUNNING) {
                    Some(text) => terminal.start(text, &output),
                    None => terminal.run(&text, &output),
                }
                command_count += 1;
            }
        }
    }
    assert!(
        command_count >= command_count_min,
        "{page} has only {command_count} commands"
    );
}

/// One action of the reader.
enum Step {
    /// A line that begins with `$ `, and the output shown below it.
    Command { text: String, output: Vec<String> },
    /// The line `^C`.
    Interrupt,
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for block in page.split("```console\n").skip(1) {
        let mut lines = block.lines().take_while(|line| *line != "```");
        while let Some(line) = lines.next() {
            if line == "^C" {
                steps.push(Step::Interrupt);
            } else if let Some(command) = line.strip_prefix("$ ") {
                let mut text = command.to_owned();
                if command.ends_with("<<END") {
                    let input: Vec<_> = lines.by_ref().take_while(|line| *line != "END").collect();
                    text = format!("{text}\n{}\nEND", input.join("\n"));
                }
                let output = Vec::new();
                steps.push(Step::Command { text, output });
            } else if let Some(Step::Command { output, .. }) = steps.last_mut() {
                output.push(line.to_owned());
            } else {
                panic!("output without a command: {line}");
            }
        }
    }
    steps
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
