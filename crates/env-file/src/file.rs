//! Reads and sets variables in a `.env` file, and leaves every other byte as it is.

use crate::error::{Error, Result};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

const BYTES_MAX: u64 = 1 << 20;
/// Linux follows as many symbolic links in a path.
const LINKS_MAX: usize = 40;
const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// The names and values of a file's assignments, without the quotes around values. Empty if there is no such file.
pub fn read(path: &Path) -> Result<Vec<(String, String)>> {
    let text = load(path)?.1;
    let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let value = |rest: Range<usize>| lossy(&text[rest]).trim_start()[1..].trim().to_string();
    let unquoted = |value: String| {
        let inner = ['\'', '"', '`'].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        inner.map(String::from).unwrap_or(value)
    };
    Ok(assignments(&text).into_iter().map(|(name, rest)| (lossy(name), unquoted(value(rest)))).collect())
}

/// Values stand in single quotes, in which readers disagree about these characters.
pub fn can_hold(value: &str) -> bool {
    !value.contains(['\'', '\\', '$', '\n', '\r'])
}

fn load(path: &Path) -> Result<(Option<fs::Metadata>, Vec<u8>)> {
    let refuse = |why: &str| Error::Refused(format!("{} {why}, so it is not changed: use `ironpage connstr`", path.display()));
    let (old, text) = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (None, Vec::new()),
        Ok(old) if !old.is_file() => return Err(refuse("is not a regular file")),
        Ok(old) if old.len() > BYTES_MAX => return Err(refuse("is larger than 1 MiB")),
        old => (Some(old.at("read", path)?), fs::read(path).at("read", path)?),
    };
    if text.contains(&0) {
        return Err(refuse("is binary or in UTF-16"));
    }
    Ok((old, text))
}

/// Replaces the file at once, with its owner and mode. Returns the file that was written: the target, if `path` is a link.
///
/// Each value must pass [`can_hold`].
pub fn set(path: &Path, variables: &[(&str, String)]) -> Result<PathBuf> {
    let path = target_of(path)?;
    let (old, text) = load(&path)?;
    let text = variables.iter().fold(text, |text, (name, value)| with_variable(&text, name, value));
    let mut temporary = path.clone().into_os_string();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        if let Some(old) = &old {
            // Only root can give a file away, but other users may still keep its group.
            let _ = fchown(&file, Some(old.uid()), Some(old.gid())).or_else(|_| fchown(&file, None, Some(old.gid())));
            file.set_permissions(old.permissions())?;
        }
        file.write_all(&text)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary))).at("write", &path)?;
    files::sync_parent(&path)?;
    Ok(path)
}

/// Follows links, also to a file that does not exist yet.
fn target_of(path: &Path) -> Result<PathBuf> {
    let mut target = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&target) {
            Ok(next) => target = target.parent().unwrap_or(Path::new("/")).join(next),
            Err(_) => return Ok(target),
        }
    }
    Err(io::Error::from_raw_os_error(libc::ELOOP)).at("read", path).map_err(Error::from)
}

/// Changes every assignment of the variable, because readers disagree on which one counts. If there is none, appends one.
fn with_variable(text: &[u8], name: &str, value: &str) -> Vec<u8> {
    assert!(can_hold(value), "the value cannot stand in single quotes");
    let assigned = format!("='{value}'");
    let (mut new, mut copied) = (Vec::new(), 0);
    let is_empty = text.is_empty() || text == BYTE_ORDER_MARK;
    for (_, rest) in assignments(text).into_iter().filter(|(key, _)| *key == name.as_bytes()) {
        new.extend([&text[copied..rest.start], assigned.as_bytes()].concat());
        copied = rest.end;
    }
    new.extend(&text[copied..]);
    if copied == 0 {
        let ending = if text.windows(2).any(|pair| pair == b"\r\n") { "\r\n" } else { "\n" };
        let before = if is_empty || text.ends_with(b"\n") { "" } else { ending };
        new.extend(format!("{before}{name}{assigned}{ending}").as_bytes());
    }
    new
}

fn assignments(text: &[u8]) -> Vec<(&[u8], Range<usize>)> {
    let (mut found, mut at) = (Vec::new(), if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 });
    while at < text.len() {
        if let Some((key, rest)) = assignment(text, at) {
            at = rest.end;
            found.push((key, rest));
        }
        at = skip(text, at, |byte| byte != b'\n') + 1;
    }
    found
}

/// Reads `[export] NAME=VALUE` at the start of a line. Returns the name, and the range from its end to the end of the value.
fn assignment(text: &[u8], line: usize) -> Option<(&[u8], Range<usize>)> {
    let mut start = skip(text, line, is_blank);
    if text[start..].strip_prefix(b"export").is_some_and(|rest| rest.first().copied().is_some_and(is_blank)) {
        start = skip(text, start + "export".len(), is_blank);
    }
    let end = skip(text, start, |byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    let sign = skip(text, end, is_blank);
    // Node's dotenv also takes `NAME: VALUE`.
    let is_assigned = end > start && matches!(text[sign..], [b'=', ..] | [b':', b' ', ..]);
    is_assigned.then(|| (&text[start..end], end..quoted_end(text, sign + 1).unwrap_or_else(|| plain_end(text, sign + 1))))
}

/// A quoted value may span lines. It ends at a quote behind which the line has at most a comment.
fn quoted_end(text: &[u8], from: usize) -> Option<usize> {
    let open = skip(text, from, is_blank);
    let quote = *text.get(open).filter(|byte| b"'\"`".contains(byte))?;
    let ends_line = |at: usize| matches!(text.get(skip(text, at, is_blank)), None | Some(b'\r' | b'\n' | b'#'));
    let mut at = open + 1;
    loop {
        match *text.get(at)? {
            // A backslash means nothing in a shell's single quotes, so `'C:\'` is complete.
            b'\\' if quote == b'\'' && text.get(at + 1) == Some(&quote) && ends_line(at + 2) => return Some(at + 2),
            b'\\' => at += 2,
            byte if byte == quote => return ends_line(at + 1).then_some(at + 1),
            _ => at += 1,
        }
    }
}

/// Any other value ends with its line, or at the blanks before a comment.
fn plain_end(text: &[u8], from: usize) -> usize {
    let line = &text[from..skip(text, from, |byte| byte != b'\n')];
    let comment = line.windows(2).position(|pair| is_blank(pair[0]) && pair[1] == b'#');
    from + line[..comment.unwrap_or(line.len())].trim_ascii_end().len()
}

fn skip(text: &[u8], from: usize, skips: impl Fn(u8) -> bool) -> usize {
    from + text[from..].iter().take_while(|byte| skips(**byte)).count()
}

fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_changes() {
        for (old, new) in [
            ("", "URL='x'\n"),
            ("\u{FEFF}", "\u{FEFF}URL='x'\n"),
            ("\u{FEFF}URL=old", "\u{FEFF}URL='x'"),
            ("A=1", "A=1\nURL='x'\n"),
            ("A=1\r\nB=2", "A=1\r\nB=2\r\nURL='x'\r\n"),
            ("URL=old\r\nB=2\r\n", "URL='x'\r\nB=2\r\n"),
            ("  export\tURL = \"a # b\"  # why\n", "  export\tURL='x'  # why\n"),
            ("URL=a#b # why\nURL=\nURL= # none\nURL: old", "URL='x' # why\nURL='x'\nURL='x' # none\nURL='x'"),
            ("URL='one\ntwo'\nB=2\n", "URL='x'\nB=2\n"),
            ("URL='a'\"b\"\n", "URL='x'\n"),
            ("URL=\"open\nB=\"2\"\n", "URL='x'\nB=\"2\"\n"),
            ("A='C:\\'\nURL=old\nB=''\n", "A='C:\\'\nURL='x'\nB=''\n"),
            ("A=it's\nURL=old\n# that'\n", "A=it's\nURL='x'\n# that'\n"),
        ] {
            assert_eq!(String::from_utf8(with_variable(old.as_bytes(), "URL", "x")).unwrap(), new, "{old:?}");
        }
    }

    #[test]
    fn comments_other_names_and_the_inside_of_values_are_not_assignments() {
        for old in
            ["# URL=a\n", "URL_2=a\nMY_URL=b\nexportURL=c\nURL\n", "A=\"\\\"\nURL=a\n\"\n", "A='\nURL=a\n'\n", "A=`\nURL=a`\n"]
        {
            assert_eq!(String::from_utf8(with_variable(old.as_bytes(), "URL", "x")).unwrap(), format!("{old}URL='x'\n"));
        }
    }

    #[test]
    fn the_variable_is_set_even_in_a_malformed_file() {
        let pieces: [&[u8]; 9] = [b"URL", b"=", b"'", b"\"", b"\\", b"\n", b" #", b"export ", b"\xFF\r"];
        for number in 0..9usize.pow(5) {
            let text = (0..5).map(|place| pieces[number / 9usize.pow(place) % 9]).collect::<Vec<_>>().concat();
            let new = with_variable(&text, "URL", "x");
            assert!(new.windows(7).any(|part| part == b"URL='x'"), "{}", text.escape_ascii());
        }
    }
}
