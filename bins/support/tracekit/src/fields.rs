//! Chooses the fields of a trace that a replay needs: by the flags, or else by their usual names.

use std::borrow::Cow;

use anyhow::{anyhow, bail};

use crate::{
    TraceArgs,
    http::{is_method, is_status, split_request_line, without_port},
    layout::{Cells, Layout},
    text::{printable, quoted, trim},
    time::TimeFormat,
};

// The usual names, the best first, without case and punctuation. `id` is not among them: it often names the
// request.
const CLIENT_NAMES: &[&str] = &[
    "clientip",
    "remoteaddr",
    "remoteip",
    "remoteaddress",
    "ip",
    "ipaddress",
    "clienthost",
    "clientaddr",
    "cip",
    "sourceip",
    "srcip",
    "client",
    "clientid",
    "apikey",
    "userid",
    "user",
    "key",
];
const OBJECT_NAMES: &[&str] = &[
    "key",
    "cachekey",
    "url",
    "requesturi",
    "requesturl",
    "uri",
    "path",
    "requestpath",
    "csuristem",
    "request",
    "objectid",
    "objid",
    "object",
];
const TIME_NAMES: &[&str] = &[
    "timestamp",
    "timeiso8601",
    "timelocal",
    "datetime",
    "ts",
    "startutc",
    "starttime",
    "time",
    "msec",
    "createdat",
    "date",
    "timestampms",
    "timems",
    "timestampus",
    "timeus",
    "timestampns",
    "timens",
];
const SERVER_NAMES: &[&str] = &["host", "server", "destination", "dst", "upstream", "observer"];
/// Parts of a URL that may have a field of their own.
const URL_PART_NAMES: &[&str] = &[
    "host",
    "httphost",
    "cshost",
    "csuriquery",
    "querystring",
    "query",
    "args",
];
const METHOD_NAMES: &[&str] = &["method", "requestmethod", "httpmethod", "csmethod"];
const STATUS_NAMES: &[&str] = &[
    "status",
    "statuscode",
    "httpstatus",
    "scstatus",
    "downstreamstatus",
];

/// What a replay needs from a trace.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// What the keys are.
    pub keys: KeyKind,
    /// Whether times are read.
    pub times: Times,
}

/// What the keys of a replay are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Who sent a request. Every request counts.
    Clients,
    /// What a request asked for. If the trace has HTTP methods, only GET and HEAD count.
    Objects,
}

/// Whether a replay reads the times of a trace. With times, requests are replayed in their order; without,
/// in that of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Times {
    /// A trace without times is an error, which ends with this advice.
    Required(&'static str),
    /// They are read if the trace has them.
    IfPresent,
    /// They are read only if a flag of the trace refers to them.
    Unused,
}

/// Recognises the names in a header.
pub(crate) struct Names {
    /// Those that the flags have, normalised.
    given: Vec<String>,
}

impl Names {
    pub(crate) fn new(args: &TraceArgs) -> Self {
        let flags = [&args.trace_key, &args.trace_time].into_iter().flatten();
        let names = flags.flat_map(|flag| flag.split(',').chain([flag.as_str()]));
        let given = names
            .filter(|name| name.parse::<usize>().is_err())
            .map(normalised);
        Self {
            given: given.filter(|name| !name.is_empty()).collect(),
        }
    }

    pub(crate) fn is_known(&self, name: &str) -> bool {
        let name = normalised(name);
        let mut usual = [CLIENT_NAMES, OBJECT_NAMES, TIME_NAMES].into_iter().flatten();
        usual.any(|usual| *usual == name) || self.given.contains(&name)
    }
}

/// The positions of the cells that a replay reads.
pub(crate) struct Fields {
    names: Vec<String>,
    key: Vec<usize>,
    key_form: KeyForm,
    pub(crate) time: Option<TimeField>,
    pub(crate) method: Option<usize>,
    pub(crate) status: Option<usize>,
    /// Names the parts of the URL that the default key may lack.
    pub(crate) warning: Option<String>,
}

/// Where a line has its time, and how it is written.
pub(crate) struct TimeField {
    pub(crate) indexes: Vec<usize>,
    pub(crate) format: TimeFormat,
    /// Whether the times of the first lines have a date.
    pub(crate) has_dates: bool,
}

/// What counts of each cell of a key.
#[derive(Clone, Copy)]
enum KeyForm {
    Whole,
    /// The port differs for each connection of a client.
    WithoutPort,
    /// The method and the protocol of a request line do not change its object.
    Url,
}

impl KeyForm {
    /// The part of `cell` that counts; `None` if all of it does.
    fn part(self, cell: &[u8]) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Whole => None,
            Self::WithoutPort => without_port(cell).map(|address| address.into_bytes().into()),
            Self::Url => split_request_line(cell).map(|(_, url)| url.into()),
        }
    }
}

impl Fields {
    /// `sample` has the cells of the first lines.
    pub(crate) fn choose(
        layout: &Layout,
        sample: &[Cells<'_>],
        args: &TraceArgs,
        needs: Needs,
    ) -> anyhow::Result<Self> {
        let mut fields = Self {
            names: layout.fields(),
            key: Vec::new(),
            key_form: KeyForm::Whole,
            time: None,
            method: None,
            status: None,
            warning: None,
        };

        fields.key = match &args.trace_key {
            Some(flag) => fields.find_given("--trace-key", flag)?,
            None => vec![fields.default_key(layout, sample, needs.keys)?],
        };
        fields.key_form = fields.choose_key_form(sample, needs.keys);
        fields.time = fields.choose_time(sample, args, needs.times)?;

        if needs.keys == KeyKind::Objects {
            fields.method = fields.find_with(METHOD_NAMES, sample, is_method).or_else(|| {
                fields.find_with(&["request"], sample, |cell| split_request_line(cell).is_some())
            });
            fields.status = fields.find_with(STATUS_NAMES, sample, is_status);
            if args.trace_key.is_none() {
                fields.warning = fields.missing_url_parts(sample);
            }
        }
        Ok(fields)
    }

    /// The key of a request; `None` if it has none, as for the user of an anonymous one.
    pub(crate) fn key<'a>(&self, cells: &'a Cells<'_>) -> Option<Cow<'a, [u8]>> {
        if self
            .key
            .iter()
            .all(|index| matches!(cell(cells, *index), b"" | b"-"))
        {
            return None;
        }

        let cells = self.key.iter().map(|index| cell(cells, *index));
        let parts = cells.map(|cell| self.key_form.part(cell).unwrap_or(Cow::Borrowed(cell)));
        parts.reduce(|key, part| [&*key, &*part].join(&b' ').into())
    }

    /// The fields in use: `key: ip; time: ts, in seconds`.
    pub(crate) fn describe(&self) -> String {
        let form = match self.key_form {
            KeyForm::Whole => "",
            KeyForm::WithoutPort => ", without its port",
            KeyForm::Url => ", only its URL",
        };
        let key = format!("key: {}{form}", self.list(&self.key));
        match &self.time {
            Some(time) => format!(
                "{key}; time: {}, {}",
                self.list(&time.indexes),
                time.format.describe()
            ),
            None => key,
        }
    }

    fn default_key(&self, layout: &Layout, sample: &[Cells<'_>], kind: KeyKind) -> anyhow::Result<usize> {
        let (usual, what) = match kind {
            KeyKind::Clients => (CLIENT_NAMES, "client"),
            KeyKind::Objects => (OBJECT_NAMES, "key"),
        };
        for name in usual {
            let mut found = self.find(name);
            found.retain(|index| !is_of_server(&self.names[*index]));
            match found[..] {
                [] => {}
                [only] => return Ok(only),
                _ => return Err(self.ambiguous(&found, "--trace-key")),
            }
        }

        let times: Vec<usize> = self.find_usual(TIME_NAMES).collect();
        let others: Vec<usize> = (0..self.names.len())
            .filter(|index| !times.contains(index))
            .collect();
        if let [only] = others[..] {
            return Ok(only);
        }

        let example = sample
            .first()
            .map(|cells| joined(cells, &others))
            .unwrap_or_default();
        bail!(
            "read as {}, but which field has the {what}? Name one with --trace-key: {} (as in {}). \
             If each line is one key, add --trace-format keys",
            layout.describe(),
            self.list(&others),
            quoted(&example)
        )
    }

    fn choose_key_form(&self, sample: &[Cells<'_>], kind: KeyKind) -> KeyForm {
        let form = match kind {
            KeyKind::Clients => KeyForm::WithoutPort,
            KeyKind::Objects => KeyForm::Url,
        };
        let mut indexes = self.key.iter();
        if indexes.any(|index| any_cell(sample, *index, |cell| form.part(cell).is_some())) {
            form
        } else {
            KeyForm::Whole
        }
    }

    /// They are not added to the key, since `host` may as well name the machine that wrote the line.
    fn missing_url_parts(&self, sample: &[Cells<'_>]) -> Option<String> {
        let parts: Vec<usize> = self
            .find_usual(URL_PART_NAMES)
            .filter(|index| !self.key.contains(index) && varies(sample, *index))
            .collect();
        if parts.is_empty() {
            return None;
        }

        let names: Vec<String> = self
            .key
            .iter()
            .chain(&parts)
            .map(|index| self.list(&[*index]))
            .collect();
        Some(format!(
            "requests also differ in {}; if that makes them different objects, add --trace-key '{}'",
            self.list(&parts),
            names.join(",")
        ))
    }

    fn choose_time(
        &self,
        sample: &[Cells<'_>],
        args: &TraceArgs,
        times: Times,
    ) -> anyhow::Result<Option<TimeField>> {
        let is_asked_for =
            args.trace_time.is_some() || args.trace_time_format.is_some() || args.trace_day.is_some();
        if times == Times::Unused && !is_asked_for {
            return Ok(None);
        }

        let candidates = match &args.trace_time {
            Some(flag) => vec![self.find_given("--trace-time", flag)?],
            None => self.usual_times()?,
        };

        let mut readable = Vec::new();
        let mut first_error = None;
        for indexes in candidates {
            let name = self.list(&indexes);
            let values: Vec<_> = sample.iter().map(|cells| joined(cells, &indexes)).collect();
            match args
                .trace_time_format
                .clone()
                .map_or_else(|| TimeFormat::detect(&name, &values), Ok)
            {
                Ok(format) => readable.push(TimeField {
                    indexes,
                    has_dates: format.finds_dates(&values),
                    format,
                }),
                Err(reason) => first_error = first_error.or(Some(anyhow!("the field {name}: {reason}"))),
            }
        }

        // Beside a field with dates, one with small numbers is likely the duration of the request.
        if let Some(best) = readable.into_iter().min_by_key(|time| !time.has_dates) {
            return Ok(Some(best));
        }

        let all = self.list_all();
        match (first_error, times) {
            (Some(error), _) => Err(error),
            (None, Times::Required(advice)) if self.names.len() == 1 => {
                bail!("the file has no times; {advice}")
            }
            (None, Times::Required(advice)) => {
                bail!("which field has the time? Name one with --trace-time: {all}; or {advice}")
            }
            (None, _) if is_asked_for => bail!("which field has the time? Name one with --trace-time: {all}"),
            (None, _) => Ok(None),
        }
    }

    /// The fields that may have the time, the best first. The last is a date with a time of day beside it.
    fn usual_times(&self) -> anyhow::Result<Vec<Vec<usize>>> {
        let mut candidates = Vec::new();
        for index in self
            .find_usual(TIME_NAMES)
            .filter(|index| !self.key.contains(index))
        {
            candidates.push(vec![self.unique(index, "--trace-time")?]);
        }

        if let (Some(date), Some(time)) = (
            self.find_usual(&["date"]).next(),
            self.find_usual(&["time"]).next(),
        ) {
            candidates.push(vec![date, time]);
        }
        Ok(candidates)
    }

    /// The fields with one of the `usual` names, the best first. Of a nested field, the end of its name counts
    /// too.
    fn find_usual<'a>(&'a self, usual: &'a [&str]) -> impl Iterator<Item = usize> + 'a {
        usual.iter().flat_map(|name| self.find(name))
    }

    /// The best field with one of the `usual` names and a value for which `test` holds.
    fn find_with(&self, usual: &[&str], sample: &[Cells<'_>], test: fn(&[u8]) -> bool) -> Option<usize> {
        self.find_usual(usual)
            .find(|index| any_cell(sample, *index, test))
    }

    fn find(&self, normalised_name: &str) -> Vec<usize> {
        let whole = self.positions(|name| normalised(name) == normalised_name);
        if !whole.is_empty() {
            return whole;
        }
        self.positions(|name| {
            name.rsplit('.')
                .next()
                .is_some_and(|end| normalised(end) == normalised_name)
        })
    }

    fn positions(&self, test: impl Fn(&str) -> bool) -> Vec<usize> {
        (0..self.names.len())
            .filter(|index| test(&self.names[*index]))
            .collect()
    }

    /// The fields that the value of a flag names.
    fn find_given(&self, flag: &str, value: &str) -> anyhow::Result<Vec<usize>> {
        // A name may have a comma itself.
        if self.names.iter().any(|name| name == value) {
            return Ok(vec![self.find_one(flag, value)?]);
        }
        value
            .split(',')
            .map(|name| self.find_one(flag, name.trim()))
            .collect()
    }

    fn find_one(&self, flag: &str, given: &str) -> anyhow::Result<usize> {
        let mut found = self.positions(|name| name == given);
        if found.is_empty() {
            found = self.find(&normalised(given));
        }

        match (&found[..], given.parse::<usize>()) {
            ([index], _) => Ok(*index),
            (_, Ok(number)) if (1..=self.names.len()).contains(&number) => Ok(number - 1),
            ([], _) => bail!(
                "{flag}: no field {given:?} is in the first lines; they have {}",
                self.list_all()
            ),
            (several, _) => Err(self.ambiguous(several, flag)),
        }
    }

    /// Refuses a field whose name another one has too.
    fn unique(&self, index: usize, flag: &str) -> anyhow::Result<usize> {
        let name = normalised(&self.names[index]);
        match &self.positions(|other| normalised(other) == name)[..] {
            [_] => Ok(index),
            several => Err(self.ambiguous(several, flag)),
        }
    }

    fn ambiguous(&self, indexes: &[usize], flag: &str) -> anyhow::Error {
        let numbered = |index: &usize| format!("{} ({})", index + 1, self.list(&[*index]));
        let choices: Vec<String> = indexes.iter().map(numbered).collect();
        anyhow!(
            "several fields fit; choose one with {flag}: {}",
            choices.join(" or ")
        )
    }

    fn list(&self, indexes: &[usize]) -> String {
        let names = indexes
            .iter()
            .map(|index| printable(self.names[*index].as_bytes()));
        names.collect::<Vec<_>>().join(", ")
    }

    fn list_all(&self) -> String {
        self.list(&self.positions(|_| true))
    }
}

/// The cell at `index`; empty if the row is shorter.
pub(crate) fn cell<'a>(cells: &'a Cells<'_>, index: usize) -> &'a [u8] {
    cells.get(index).map_or(&[], |cell| trim(cell))
}

/// The cells at `indexes`, with a space between them.
pub(crate) fn joined<'a>(cells: &'a Cells<'_>, indexes: &[usize]) -> Cow<'a, [u8]> {
    if let [index] = indexes {
        return Cow::Borrowed(cell(cells, *index));
    }
    let parts: Vec<&[u8]> = indexes.iter().map(|index| cell(cells, *index)).collect();
    Cow::Owned(parts.join(&b' '))
}

fn any_cell(sample: &[Cells<'_>], index: usize, test: impl Fn(&[u8]) -> bool) -> bool {
    sample.iter().any(|cells| test(cell(cells, index)))
}

/// Whether the cells at `index` are not all the same.
fn varies(sample: &[Cells<'_>], index: usize) -> bool {
    sample
        .windows(2)
        .any(|rows| cell(&rows[0], index) != cell(&rows[1], index))
}

/// Whether a nested field, such as `host.ip`, describes the receiver of a request.
fn is_of_server(name: &str) -> bool {
    name.rsplit('.')
        .skip(1)
        .any(|parent| SERVER_NAMES.contains(&&*normalised(parent)))
}

/// `Client IP`, `client_ip` and `clientIp` are one name. A slash stays, since `/user` is a key and no header.
fn normalised(name: &str) -> String {
    let kept = name
        .chars()
        .filter(|character| character.is_alphanumeric() || *character == '/');
    kept.flat_map(char::to_lowercase).collect()
}
