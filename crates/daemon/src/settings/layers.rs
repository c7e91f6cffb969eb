//! Combines the flags, the environment and the file. What the flags lack is added to them, so clap checks every setting.

use super::{Settings, file};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, Command};
use serde_json::json;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// Flags that are no settings.
const ACTIONS: [&str; 5] = ["config", "check_config", "show_config", "help", "version"];

pub struct Inputs {
    pub arguments: Vec<OsString>,
    pub environment: Vec<(String, String)>,
}

impl Inputs {
    pub fn of_process() -> Inputs {
        let text = |text: OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
        Inputs { arguments: std::env::args_os().collect(), environment }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The flags are wrong, or ask for help.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    #[error("{0}")]
    Setting(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    pub text: String,
    /// `default`, `flag`, a variable, or a file and its line.
    pub source: String,
}

/// All settings by name. Those that are not set have no value.
pub type Values = BTreeMap<String, Option<Value>>;

pub struct Loaded<S> {
    pub settings: S,
    pub values: Values,
}

pub fn load<S: Settings>(inputs: &Inputs) -> Result<Loaded<S>, Failure> {
    let mut command = S::command();
    command.build();
    let known: Vec<&Arg> = command.get_arguments().filter(|arg| !ACTIONS.contains(&arg.get_id().as_str())).collect();
    let flags = S::command().ignore_errors(true).try_get_matches_from(&inputs.arguments)?;
    let path = flags.get_one::<PathBuf>("config");
    let mut found = path.map(|path| of_file(path, &known)).transpose()?.unwrap_or_default();
    found.extend(of_environment(S::DAEMON, &inputs.environment, &known)?);
    found.retain(|name, _| flags.value_source(name) != Some(ValueSource::CommandLine));
    let mut arguments = inputs.arguments.clone();
    for arg in &known {
        arguments.extend(found.get(arg.get_id().as_str()).map(|value| as_flag(arg, value)).transpose()?.flatten());
    }
    let matches = S::command().try_get_matches_from(arguments).map_err(|error| in_terms_of_file(error, path))?;
    let values = known.iter().map(|arg| {
        let name = arg.get_id().as_str();
        let given = || {
            let source = if matches.value_source(name)? == ValueSource::DefaultValue { "default" } else { "flag" };
            let items: Vec<_> = matches.get_raw(name)?.map(OsStr::to_string_lossy).collect();
            Some(Value { text: items.join(","), source: source.into() })
        };
        (name.to_string(), found.remove(name).or_else(given))
    });
    Ok(Loaded { values: values.collect(), settings: S::from_arg_matches(&matches)? })
}

fn of_file(path: &Path, known: &[&Arg]) -> Result<BTreeMap<String, Value>, Failure> {
    let entries = file::read(path).map_err(Failure::Setting)?.into_iter().map(|file::Entry { key, mut value, line }| {
        let source = format!("{}, line {line}", path.display());
        let arg = find(&key, &source, known)?;
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() && !value.is_empty() {
            // The daemon's working directory means nothing to the author of the file.
            let absolute = |item: &str| {
                let beside = path.parent().unwrap_or(path).join(item);
                std::path::absolute(&beside).unwrap_or(beside).to_string_lossy().into_owned()
            };
            value = value.split(|c| Some(c) == arg.get_value_delimiter()).map(absolute).collect::<Vec<_>>().join(",");
        }
        Ok((key, Value { text: value, source }))
    });
    entries.collect()
}

fn of_environment(daemon: &str, environment: &[(String, String)], known: &[&Arg]) -> Result<BTreeMap<String, Value>, Failure> {
    let prefix = format!("IRONPAGE_{}_", daemon.to_uppercase());
    let ours = environment.iter().filter_map(|(name, text)| Some((name.strip_prefix(&prefix)?.to_lowercase(), name, text)));
    ours.map(|(key, name, text)| find(&key, name, known).map(|_| (key, Value { text: text.clone(), source: name.clone() })))
        .collect()
}

fn find<'a>(key: &str, source: &str, known: &[&'a Arg]) -> Result<&'a Arg, Failure> {
    known.iter().find(|arg| arg.get_id() == key).copied().ok_or_else(|| {
        let likeness = |name: &str| strsim::jaro_winkler(&key.to_lowercase().replace('-', "_"), name);
        let names = known.iter().map(|arg| arg.get_id().as_str());
        let hint = match names.clone().max_by(|a, b| likeness(a).total_cmp(&likeness(b))) {
            _ if ["secret", "password", "token", "access_key"].iter().any(|word| key.to_lowercase().contains(word)) => {
                "secrets belong in the files that `credentials` and `s3_credentials` name".into()
            }
            Some(name) if likeness(name) > 0.75 => format!("did you mean '{name}'?"),
            _ => format!("the settings are {}", names.collect::<Vec<_>>().join(", ")),
        };
        Failure::Setting(format!("{source}: there is no setting '{}'; {hint}", key.escape_debug()))
    })
}

/// Checks a value on its own, so that an error can say where it stands. `None` for a switch that is off.
fn as_flag(arg: &Arg, Value { text, source }: &Value) -> Result<Option<OsString>, Failure> {
    let (name, flag) = (arg.get_id(), arg.get_long().unwrap_or_default());
    let wrong = |why: &str| Failure::Setting(format!("{source}: {name} is not valid: {why}"));
    if !arg.get_action().takes_values() {
        return Ok(text.parse::<bool>().map_err(|_| wrong("write true or false"))?.then(|| format!("--{flag}").into()));
    }
    let alone = Arg::new("value").long("value").value_parser(arg.get_value_parser().clone());
    match Command::new("check")
        .arg(alone.value_delimiter(arg.get_value_delimiter()))
        .try_get_matches_from(["check", &format!("--value={text}")])
    {
        Ok(_) => Ok(Some(format!("--{flag}={text}").into())),
        Err(error) => Err(wrong(&error.source().map_or("it is empty".into(), ToString::to_string))),
    }
}

/// Rewords what clap says about flags, if the user works with a file.
fn in_terms_of_file(error: clap::Error, path: Option<&PathBuf>) -> Failure {
    let names = |kind| {
        let flags = match error.get(kind) {
            Some(ContextValue::Strings(flags)) => flags.clone(),
            other => other.map(ToString::to_string).into_iter().collect(),
        };
        let name = |flag: &String| flag.split(' ').next().unwrap_or_default().trim_start_matches('-').replace('-', "_");
        flags.iter().map(name).collect::<Vec<_>>().join(", ")
    };
    match (path, error.kind()) {
        (Some(path), ErrorKind::MissingRequiredArgument) => {
            Failure::Setting(format!("{} lacks these settings: {}", path.display(), names(ContextKind::InvalidArg)))
        }
        _ => Failure::Usage(error),
    }
}

impl<S> Loaded<S> {
    /// A file that gives the same settings.
    pub fn toml(&self) -> String {
        let line = |(name, value): (&String, &Option<Value>)| match value {
            None => format!("# {name} is not set\n"),
            Some(Value { text, source }) => {
                let is_bare = text.parse::<bool>().is_ok() || text.parse::<u32>().is_ok_and(|number| number.to_string() == *text);
                // TOML reads the strings of JSON.
                format!("{name} = {}  # {source}\n", if is_bare { text.clone() } else { json!(text).to_string() })
            }
        };
        self.values.iter().map(line).collect()
    }

    pub fn json(&self) -> String {
        let shown = |value: &Option<Value>| json!(value.as_ref().map(|it| json!({ "value": it.text, "source": it.source })));
        format!("{}\n", serde_json::Value::from_iter(self.values.iter().map(|(name, value)| (name.clone(), shown(value)))))
    }
}
