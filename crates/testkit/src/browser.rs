//! Drives a headless Chromium for tests of pages. A *trial* is one such test.
//!
//! Commands and responses are JSON messages on two pipes, each ended by a zero byte. A response has the `id`
//! of its command. Messages without one are events, such as console output.

use std::{
    env, io,
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use libtest_mimic::Failed;
use rustix::process::geteuid;
use serde_json::{Value, json};

use launcher::{Scratch, poll};

/// How long a page may take to reach an expected state.
const DEADLINE: Duration = Duration::from_secs(20);

/// A shell script that runs Chromium. Its arguments are the directory of the profile, and the command line.
///
/// Chromium reads commands on descriptor 3 and writes responses to 4, which the script connects to its own
/// standard input and output. Chromium ends when the pipe to the test closes, however the test ends; then its
/// profile is removed.
const SUPERVISOR: &str = r#"
folder=$1
shift
"$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1
rm -rf "$folder"
"#;

/// Runs without a window, and without the background requests of the browser.
const FLAGS: [&str; 9] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A Chromium instance of this test program, driven by the [DevTools
/// protocol](https://chromedevtools.github.io/devtools-protocol/). It ends with the program.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
    /// The id of the last command.
    last: u64,
    /// The console output of pages since the last check.
    console: Vec<String>,
    _profile: Scratch,
}

/// A page of a [`Browser`], with its own cookies.
#[derive(Debug)]
pub struct Page<'a> {
    browser: &'a mut Browser,
    /// The id by which commands address this page.
    session: String,
    /// The id of its browser context, which holds the cookies.
    context: String,
    width: u32,
}

impl Browser {
    /// The path of the program: `CHROMIUM_BIN`, or else a browser in `PATH`.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line if there is none, in the form that
    /// [`Setup::at`](crate::Setup::at) accepts.
    pub fn find() -> Result<String, String> {
        if let Some(explicit) = env::var_os("CHROMIUM_BIN") {
            return Ok(explicit.to_string_lossy().into_owned());
        }

        let path = env::var_os("PATH").unwrap_or_default();
        ["chromium", "chromium-browser", "google-chrome"]
            .into_iter()
            .flat_map(|name| env::split_paths(&path).map(move |folder| folder.join(name)))
            .find(|candidate| candidate.is_file())
            .map(|found| found.to_string_lossy().into_owned())
            .ok_or_else(|| "no chromium: install it, or set CHROMIUM_BIN".to_owned())
    }

    /// Runs `trial` with the browser of this program, which the first trial starts. Trials take turns.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser does not start, and the errors of `trial`.
    pub fn with<T>(program: &str, trial: impl FnOnce(&mut Self) -> Result<T, Failed>) -> Result<T, Failed> {
        static SHARED: Mutex<Option<Browser>> = Mutex::new(None);

        // A trial that panicked leaves nothing behind, so ignore the poisoning.
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let browser = match shared.take() {
            Some(browser) => browser,
            None => Self::start(program)?,
        };

        trial(shared.insert(browser))
    }

    fn start(program: &str) -> io::Result<Self> {
        let profile = Scratch::new()?;
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", SUPERVISOR, "supervisor"])
            .arg(profile.path())
            .arg(program)
            .args(FLAGS);

        command.arg(format!("--user-data-dir={}", profile.path().display()));
        if geteuid().is_root() {
            // Chromium refuses to run as root without this flag.
            command.arg("--no-sandbox");
        }

        // Its own process group keeps Ctrl-C away from the browser; it ends with the test.
        let mut child = command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let (Some(commands), Some(answers)) = (child.stdin.take(), child.stdout.take()) else {
            unreachable!("both are piped");
        };

        let answers = BufReader::new(answers);
        Ok(Self {
            child,
            commands,
            answers,
            last: 0,
            console: Vec::new(),
            _profile: profile,
        })
    }

    /// Opens `url` in a viewport that is `width` pixels wide.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser does not respond, or cannot reach the URL.
    pub fn open(&mut self, url: &str, width: u32) -> Result<Page<'_>, Failed> {
        let text = |answer: &Value, name: &str| answer[name].as_str().unwrap_or_default().to_owned();
        let context = text(
            &self.ask("", "Target.createBrowserContext", &json!({}))?,
            "browserContextId",
        );
        let target = json!({"url": "about:blank", "browserContextId": context});
        let target = text(&self.ask("", "Target.createTarget", &target)?, "targetId");
        let attach = json!({"targetId": target, "flatten": true});
        let session = text(&self.ask("", "Target.attachToTarget", &attach)?, "sessionId");

        self.console.clear();

        let mut page = Page {
            browser: self,
            session,
            context,
            width,
        };

        for domain in ["Runtime.enable", "Log.enable", "Page.enable"] {
            page.ask(domain, &json!({}))?;
        }

        let screen = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 600});
        page.ask("Emulation.setDeviceMetricsOverride", &screen)?;
        page.go(url)?;
        Ok(page)
    }

    /// Sends a command to the page with this `session`, or to the browser itself if that is empty. Returns
    /// the response, and collects the console output that arrives before it.
    fn ask(&mut self, session: &str, method: &str, parameters: &Value) -> Result<Value, Failed> {
        self.last += 1;
        let mut command = json!({"id": self.last, "method": method, "params": parameters});
        if !session.is_empty() {
            command["sessionId"] = session.into();
        }

        write!(self.commands, "{command}\0")?;

        loop {
            let mut message = Vec::new();
            self.answers.read_until(0, &mut message)?;

            if message.pop().is_none() {
                return Err(format!("the browser has ended: {:?}", self.child.try_wait()).into());
            }

            let message: Value = serde_json::from_slice(&message)?;
            if message["id"] == self.last {
                return match message.get("error") {
                    Some(error) => Err(format!("{method}: {error}").into()),
                    None => Ok(message["result"].clone()),
                };
            }

            self.console.extend(said(&message));
        }
    }
}

/// The console output in an event.
fn said(event: &Value) -> Option<String> {
    let parameters = &event["params"];
    match event["method"].as_str()? {
        "Runtime.consoleAPICalled" => Some(parameters["args"].to_string()),
        "Runtime.exceptionThrown" => Some(parameters["exceptionDetails"].to_string()),
        "Log.entryAdded" => Some(parameters["entry"].to_string()),
        _ => None,
    }
}

impl Page<'_> {
    fn ask(&mut self, method: &str, parameters: &Value) -> Result<Value, Failed> {
        self.browser.ask(&self.session, method, parameters)
    }

    /// Navigates to `url`, as from the address bar.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL cannot be reached.
    pub fn go(&mut self, url: &str) -> Result<(), Failed> {
        let went = self.ask("Page.navigate", &json!({"url": url}))?;
        match went["errorText"].as_str() {
            None => self.until("document.readyState === 'complete' && location.href !== 'about:blank'"),
            Some(error) => Err(format!("{url}: {error}").into()),
        }
    }

    /// The value of a JavaScript expression.
    ///
    /// # Errors
    ///
    /// Returns an error if the expression throws.
    pub fn value(&mut self, expression: &str) -> Result<Value, Failed> {
        let asked = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let answer = self.ask("Runtime.evaluate", &asked)?;
        match answer.get("exceptionDetails") {
            Some(thrown) => Err(format!("{expression}: {thrown}").into()),
            None => Ok(answer["result"]["value"].clone()),
        }
    }

    /// Waits until a JavaScript expression is true.
    ///
    /// # Errors
    ///
    /// Returns an error after 20 s; the text contains what the page shows.
    pub fn until(&mut self, expression: &str) -> Result<(), Failed> {
        self.until_value(expression, |value| *value == true)
    }

    fn until_value(&mut self, expression: &str, mut holds: impl FnMut(&Value) -> bool) -> Result<(), Failed> {
        let holds = poll(DEADLINE, || match self.value(expression) {
            Ok(value) if holds(&value) => Ok(()),
            // Expressions fail while the page is being replaced.
            other => Err(other),
        });

        holds.or_else(|last| {
            let shown = self.value("location.href + '\\n' + document.body?.innerText")?;
            let shown = shown.as_str().unwrap_or_default();
            Err(format!("not within {DEADLINE:?}: {expression}: {last:?}\n{shown}").into())
        })
    }

    /// Clicks in the middle of the element that `selector` finds, once it is visible, not covered, and stays
    /// at its place from one frame to the next.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such element within 20 s.
    pub fn click(&mut self, selector: &str) -> Result<(), Failed> {
        let middle = format!(
            "(async () => {{
                const find = () => {{
                    const element = document.querySelector({selector:?});
                    element?.scrollIntoView({{ block: 'center', behavior: 'instant' }});
                    const box = element?.getBoundingClientRect() ?? {{}};
                    const [x, y] = [box.x + box.width / 2, box.y + box.height / 2];
                    return element?.contains(document.elementFromPoint(x || -1, y || -1)) && [x, y];
                }};
                const before = find();
                await new Promise(requestAnimationFrame);
                await new Promise(requestAnimationFrame);
                const after = find();
                return String(after) === String(before) && after;
            }})()"
        );

        let mut place = Value::Null;
        self.until_value(&middle, |found| {
            place = found.clone();
            found.is_array()
        })?;

        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({"type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1});
            self.ask("Input.dispatchMouseEvent", &event)?;
        }

        Ok(())
    }

    /// Clicks into a field and types `text`.
    ///
    /// # Errors
    ///
    /// The errors of [`click`](Self::click).
    pub fn write(&mut self, selector: &str, text: &str) -> Result<(), Failed> {
        self.click(selector)?;
        self.ask("Input.insertText", &json!({"text": text})).map(drop)
    }

    /// Selects a file in the field that `selector` finds, as the file dialog does.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such field.
    pub fn choose(&mut self, selector: &str, file: &Path) -> Result<(), Failed> {
        let field = json!({"expression": format!("document.querySelector({selector:?})")});
        let field = self.ask("Runtime.evaluate", &field)?;
        let files = json!({"objectId": field["result"]["objectId"], "files": [file]});
        self.ask("DOM.setFileInputFiles", &files).map(drop)
    }

    /// Checks that the page fits the width of the viewport, and that it has written nothing to the console
    /// since it was opened.
    ///
    /// # Errors
    ///
    /// Describes the violation.
    pub fn check(&mut self) -> Result<(), Failed> {
        let taken = self.value("document.documentElement.scrollWidth")?;
        if taken.as_u64() > Some(self.width.into()) {
            return Err(format!("a screen of {} pixels shows a page of {taken}", self.width).into());
        }

        let said = &self.browser.console;
        if said.is_empty() {
            Ok(())
        } else {
            Err(format!("in the console: {}", said.join("\n")).into())
        }
    }
}

impl Drop for Page<'_> {
    fn drop(&mut self) {
        let _ = self.browser.ask(
            "",
            "Target.disposeBrowserContext",
            &json!({"browserContextId": self.context}),
        );
    }
}
