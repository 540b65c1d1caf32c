//! The beginning of `--help`: a sentence, and an example to copy.

use clap::{Arg, ArgAction, Command};

/// Moves the first example of each command's help behind its first sentence, also for subcommands.
pub(crate) fn with_example(command: Command) -> Command {
    let name = command.get_name().to_owned();
    add_examples(command, &name, "")
}

/// Puts an example into the help of `command` and of its subcommands. `call` is what a user types for
/// `command`, such as `links serve`. A subcommand without examples of its own takes one of its parent.
fn add_examples(command: Command, call: &str, parent_examples: &str) -> Command {
    let own = command
        .get_after_help()
        .map(ToString::to_string)
        .filter(|help| help.contains("Examples:\n"));
    let examples = own.as_deref().unwrap_or(parent_examples);
    let command = command.mut_subcommands(|command| {
        let call = format!("{call} {}", command.get_name());
        add_examples(command, &call, examples)
    });

    // With clap's own flag, `--help` would use five lines for each flag as soon as one value has an
    // explanation.
    let flag = Arg::new("help")
        .short('h')
        .long("help")
        .action(ArgAction::HelpShort)
        .help("Print help");

    let command = command.disable_help_flag(true).arg(flag.help_heading(None));
    match first_example(examples, call) {
        // Apart from the example, this is clap's template.
        Some(example) => command.help_template(format!(
            "{{before-help}}{{about-with-newline}}\n  {example}\n\n{{usage-heading}} {{usage}}\n\n{{all-args}}{{after-help}}"
        )),
        None => command,
    }
}

/// The first example of `call`, without its description. Examples with a brace are skipped, since a template
/// would interpret it.
fn first_example<'a>(examples: &'a str, call: &str) -> Option<&'a str> {
    // An example is a line that is indented by two spaces. Two more spaces separate it from its description.
    let calls = examples
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split("  ").next());

    let is_own = |line: &&str| {
        let rest = line.strip_prefix(call);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')) && !line.contains('{')
    };
    calls.map(str::trim_end).find(is_own)
}

#[test]
fn a_command_and_its_subcommands_show_their_own_example() {
    let examples = "Examples:\n  links serve --port 1  a service\n  links bench\n\nlinks x";
    let mut command = with_example(
        Command::new("links")
            .after_help(examples)
            .subcommands(["serve", "bench", "look"].map(Command::new)),
    );

    let mut begins = |name: Option<&str>| {
        let command = match name {
            Some(name) => command.find_subcommand_mut(name).map(Command::render_help),
            None => Some(command.render_help()),
        };

        command.map(|help| {
            help.to_string()
                .lines()
                .find(|line| !line.is_empty())
                .unwrap_or("")
                .to_owned()
        })
    };

    assert_eq!(begins(None).as_deref(), Some("  links serve --port 1"));
    assert_eq!(begins(Some("bench")).as_deref(), Some("  links bench"));
    assert_eq!(begins(Some("look")).as_deref(), Some("Usage: look"));
}
