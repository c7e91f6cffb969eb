//! Lists the commands under headings in `ironpage --help`. clap itself has only one heading for all.

use clap::Command;

/// Each heading ends with "commands", which tests/released/make.sh looks for.
const GROUPS: [(&str, &[&str]); 9] = [
    (
        "Cluster commands",
        &[
            "up",
            "status",
            "restart",
            "down",
            "destroy",
            "restore",
            "safekeeper",
            "pageserver",
            "init",
            "machine",
            "failover",
            "events",
            "join",
            "control",
        ],
    ),
    ("Database commands", &["branch", "endpoint", "tenant", "psql", "connstr", "lsn", "timestamp"]),
    ("Import and export commands", &["import", "export", "follow", "verify"]),
    ("Project commands", &["login", "logout", "project", "link", "checkout", "role", "database", "setting", "mask", "extension"]),
    ("Account commands", &["organisation", "member", "key", "user", "audit"]),
    ("Billing commands", &["usage", "quota", "prices", "statement"]),
    ("Security commands", &["certs", "tokens", "encryption"]),
    ("Diagnostic commands", &["doctor", "config", "s3", "scrub", "layers", "explain"]),
    ("Other commands", &["completions", "help"]),
];

/// Changes only the top-level help. Manual pages and completions are made from the plain `command`.
pub fn with_groups(command: Command) -> Command {
    // clap adds `help` only when it builds all subcommands, which would slow down every start. So take it from a small command.
    let mut small = Command::new("small").subcommand(Command::new("any"));
    small.build();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let line = |name: &&str| {
        let found = command.find_subcommand(name).or(small.find_subcommand(name))?;
        let aliases: String = found.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")).collect();
        Some(format!("\n  {name:<width$}  {}{aliases}", found.get_about()?))
    };
    let groups = GROUPS.map(|(heading, names)| format!("{heading}:{}", names.iter().filter_map(line).collect::<String>()));
    let template = "{about-with-newline}\n{usage-heading} {usage}{after-help}\n\nOptions:\n{options}";
    command.after_help(groups.join("\n\n")).help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Arguments;
    use clap::CommandFactory;

    #[test]
    fn each_visible_command_is_in_exactly_one_group() {
        let mut command = with_groups(Arguments::command());
        let help = command.render_help().to_string();
        let mut visible: Vec<_> = command.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
        for name in visible {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in:\n{help}");
        }
        assert!(GROUPS.iter().all(|(heading, _)| heading.ends_with(" commands")));
    }
}
