//! The help of a command. It begins with a sentence and an example to copy. `--help` then lists everything,
//! while `-h` is a summary that fits one screen.

use clap::{Arg, ArgAction, Command};

/// The flags that every summary has, if its command has them.
const COMMON_FLAGS: [&str; 8] = [
    "backend",
    "requests",
    "duration",
    "concurrency",
    "report",
    "listen",
    "data",
    "tokens",
];

/// Chooses the flags that `-h` shows besides the common ones, such as `--backend` and `--duration`. Pass the
/// result to [`Command::mut_args`]. A command that makes no choice shows all its flags.
///
/// ```
/// let command = clap::Command::new("cache").mut_args(bench::in_summary(&["policy", "ttl"]));
/// ```
pub fn in_summary(flags: &[&str]) -> impl Fn(Arg) -> Arg {
    move |arg| {
        let is_chosen = |long| flags.contains(&long) || COMMON_FLAGS.contains(&long);
        let is_shown = arg.is_required_set() || arg.get_long().is_none_or(is_chosen);
        arg.hide_short_help(!is_shown)
    }
}

/// Reduces the help of `command` and of its subcommands to the chosen flags, in one list.
pub(crate) fn as_summary(command: Command) -> Command {
    let command = command.mut_subcommands(as_summary);
    let has_more =
        command.get_after_help().is_some() || command.get_arguments().any(Arg::is_hide_short_help_set);
    if !has_more {
        return command;
    }

    command
        .mut_args(|arg| arg.help_heading(None))
        .after_help("This is a summary. Use --help to see everything.")
}

/// Makes the help of `command` and of its subcommands show the flags that the summary leaves out.
pub(crate) fn in_full(command: Command) -> Command {
    command
        .mut_subcommands(in_full)
        .mut_args(|arg| arg.hide_short_help(false))
}

/// Moves the first example of each command's help behind its first sentence, also for subcommands.
pub(crate) fn with_leading_example(command: Command) -> Command {
    let name = command.get_name().to_owned();
    add_examples(command, &name, "")
}

/// Puts an example into the help of `command` and of its subcommands. `invocation` is what a user types for
/// `command`, such as `links serve`. A subcommand without examples of its own takes one of its parent.
fn add_examples(command: Command, invocation: &str, parent_examples: &str) -> Command {
    let own_examples = command
        .get_after_help()
        .map(ToString::to_string)
        .filter(|help| help.contains("Examples:\n"));
    let examples = own_examples.as_deref().unwrap_or(parent_examples);
    let command = command.mut_subcommands(|command| {
        let invocation = format!("{invocation} {}", command.get_name());
        add_examples(command, &invocation, examples)
    });

    // `--help` has the layout of clap's short help, too. The long help would use five lines for each flag as
    // soon as one value has an explanation.
    let help_flag = Arg::new("help")
        .short('h')
        .long("help")
        .action(ArgAction::HelpShort)
        .help("Print help; -h prints a summary")
        .display_order(usize::MAX);

    let command = command.disable_help_flag(true).arg(help_flag.help_heading(None));
    match first_example(examples, invocation) {
        // Apart from the example, this is clap's template.
        Some(example) => command.help_template(format!(
            "{{before-help}}{{about-with-newline}}\n  {example}\n\n{{usage-heading}} {{usage}}\n\n{{all-args}}{{after-help}}"
        )),
        None => command,
    }
}

/// The first example of `invocation`, without its description. Examples with a brace are skipped, since a
/// template would interpret it.
fn first_example<'a>(examples: &'a str, invocation: &str) -> Option<&'a str> {
    examples
        .lines()
        .filter_map(example_command)
        .find(|command| invokes(command, invocation) && !command.contains('{'))
}

/// The command in a line of the help, if it is an example: such a line is indented by two spaces, and two
/// more spaces separate the command from its description.
fn example_command(line: &str) -> Option<&str> {
    let command = line.strip_prefix("  ")?.split("  ").next()?;
    Some(command.trim_end())
}

/// Whether `command` begins with the whole words of `invocation`.
fn invokes(command: &str, invocation: &str) -> bool {
    match command.strip_prefix(invocation) {
        Some(arguments) => arguments.is_empty() || arguments.starts_with(' '),
        None => false,
    }
}

#[test]
fn a_command_and_its_subcommands_show_their_own_example() {
    let examples = "Examples:\n  links serve --port 1  a service\n  links bench\n\nlinks x";
    let mut command = with_leading_example(
        Command::new("links")
            .after_help(examples)
            .subcommands(["serve", "bench", "look"].map(Command::new)),
    );

    // These commands have no description, so the help begins with the example, or else with the usage.
    let first_line = |command: &mut Command| {
        let help = command.render_help().to_string();
        help.lines().find(|line| !line.is_empty()).unwrap().to_owned()
    };

    assert_eq!(first_line(&mut command), "  links serve --port 1");
    assert_eq!(
        first_line(command.find_subcommand_mut("bench").unwrap()),
        "  links bench"
    );
    assert_eq!(
        first_line(command.find_subcommand_mut("look").unwrap()),
        "Usage: look"
    );
}
