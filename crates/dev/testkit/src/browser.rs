//! Drives a headless Chromium for tests of pages. A *trial* is one such test.
//!
//! Commands and responses are JSON messages on two pipes, each ended by a zero byte. A response has the `id`
//! of its command. Messages without one are events, such as console output.

use std::{
    env, io,
    io::{BufRead, BufReader, Write},
    mem,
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
const TIMEOUT: Duration = Duration::from_secs(20);

/// A shell script that runs Chromium. Its arguments are the directory of the profile, and the command line.
///
/// Chromium reads commands on descriptor 3 and writes responses to 4, which the script connects to its own
/// standard input and output. Chromium ends when the pipe to the test closes, however the test ends; then its
/// profile is removed.
const SUPERVISOR: &str = r#"
profile=$1
shift
"$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1
rm -rf "$profile"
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
    responses: BufReader<ChildStdout>,
    last_command_id: u64,
    /// The console output of pages since the last check.
    console: Vec<String>,
    /// The directory of the browser's profile, which has to exist while the browser runs.
    _profile: Scratch,
}

/// A page of a [`Browser`], with its own cookies.
#[derive(Debug)]
pub struct Page<'a> {
    browser: &'a mut Browser,
    /// The tab that is shown, and gets the commands.
    tab: Tab,
    /// The id of its browser context, which holds the cookies.
    context: String,
    width: u32,
}

/// A tab of a [`Page`]. It has the id by which commands address it.
#[derive(Clone, Debug, Default)]
pub struct Tab(String);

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
        for name in ["chromium", "chromium-browser", "google-chrome"] {
            for directory in env::split_paths(&path) {
                let program = directory.join(name);
                if program.is_file() {
                    return Ok(program.to_string_lossy().into_owned());
                }
            }
        }
        Err("no chromium: install it, or set CHROMIUM_BIN".to_owned())
    }

    /// Runs `trial` with the browser of this program, which the first trial starts. Trials take turns.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser does not start, and the errors of `trial`.
    pub fn with<T>(program: &str, trial: impl FnOnce(&mut Self) -> Result<T, Failed>) -> Result<T, Failed> {
        static SHARED: Mutex<Option<Browser>> = Mutex::new(None);

        // The page of a trial that panicked was closed by its `Drop`, so the browser is still usable.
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

        let (Some(commands), Some(responses)) = (child.stdin.take(), child.stdout.take()) else {
            unreachable!("both are piped");
        };

        let responses = BufReader::new(responses);
        Ok(Self {
            child,
            commands,
            responses,
            last_command_id: 0,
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
        let context = self.create("Target.createBrowserContext", &json!({}), "browserContextId")?;
        self.console.clear();

        let mut page = Page {
            browser: self,
            tab: Tab::default(),
            context,
            width,
        };
        page.open_tab(url)?;
        Ok(page)
    }

    /// Sends a command that creates something in the browser, and returns the member `id_name` of the
    /// response.
    fn create(&mut self, method: &str, parameters: &Value, id_name: &str) -> Result<String, Failed> {
        let response = self.send_command(None, method, parameters)?;
        Ok(response[id_name].as_str().unwrap_or_default().to_owned())
    }

    /// Sends a command to the page with this `session`, or to the browser itself without one. Returns
    /// the response, and collects the console output that arrives before it.
    fn send_command(
        &mut self,
        session: Option<&str>,
        method: &str,
        parameters: &Value,
    ) -> Result<Value, Failed> {
        self.last_command_id += 1;
        let mut command = json!({"id": self.last_command_id, "method": method, "params": parameters});
        if let Some(session) = session {
            command["sessionId"] = session.into();
        }

        write!(self.commands, "{command}\0")?;

        loop {
            let message = self.read_message()?;
            if message["id"] == self.last_command_id {
                return match message.get("error") {
                    Some(error) => Err(format!("{method}: {error}").into()),
                    None => Ok(message["result"].clone()),
                };
            }

            self.console.extend(console_output(&message));
        }
    }

    fn read_message(&mut self) -> Result<Value, Failed> {
        let mut bytes = Vec::new();
        self.responses.read_until(0, &mut bytes)?;

        // The last byte is the terminator.
        let Some((_, json)) = bytes.split_last() else {
            return Err(format!("the browser has ended: {:?}", self.child.try_wait()).into());
        };
        Ok(serde_json::from_slice(json)?)
    }
}

/// The console output in an event.
fn console_output(event: &Value) -> Option<String> {
    let parameters = &event["params"];
    match event["method"].as_str()? {
        "Runtime.consoleAPICalled" => Some(parameters["args"].to_string()),
        "Runtime.exceptionThrown" => Some(parameters["exceptionDetails"].to_string()),
        "Log.entryAdded" => Some(parameters["entry"].to_string()),
        _ => None,
    }
}

impl Page<'_> {
    /// Sends a command of the protocol to the tab that is shown, and returns the result.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser refuses the command.
    pub fn send_command(&mut self, method: &str, parameters: &Value) -> Result<Value, Failed> {
        self.browser.send_command(Some(&self.tab.0), method, parameters)
    }

    /// Opens `url` in another tab with the same cookies, and shows it. Returns the tab that this hides.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL cannot be reached.
    pub fn open_tab(&mut self, url: &str) -> Result<Tab, Failed> {
        let browser = &mut *self.browser;
        let blank_page = json!({"url": "about:blank", "browserContextId": self.context});
        let target = browser.create("Target.createTarget", &blank_page, "targetId")?;
        // With `flatten`, commands for the page go over the same pipe, and carry its `sessionId`.
        let attachment = json!({"targetId": target, "flatten": true});
        let session = browser.create("Target.attachToTarget", &attachment, "sessionId")?;
        let previous = self.switch_to(Tab(session))?;

        // The first two make the page send its console output and its errors as events, which `check` looks
        // at.
        for method in ["Runtime.enable", "Log.enable", "Page.enable"] {
            self.send_command(method, &json!({}))?;
        }

        // An `HttpsProxy` has signed its own certificate.
        if url.starts_with("https://127.0.0.1:") {
            self.send_command("Security.setIgnoreCertificateErrors", &json!({"ignore": true}))?;
        }

        let width = self.width;
        let screen = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 600});
        self.send_command("Emulation.setDeviceMetricsOverride", &screen)?;
        self.go(url)?;
        Ok(previous)
    }

    /// Shows another tab. Returns the tab that this hides.
    ///
    /// # Errors
    ///
    /// Returns an error if the tab is closed.
    pub fn switch_to(&mut self, tab: Tab) -> Result<Tab, Failed> {
        let previous = mem::replace(&mut self.tab, tab);
        self.send_command("Page.bringToFront", &json!({}))?;
        Ok(previous)
    }

    /// Makes the requests of the tab fail as if the service were down, or lets them pass again.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser does not respond.
    pub fn set_offline(&mut self, is_offline: bool) -> Result<(), Failed> {
        let network =
            json!({"offline": is_offline, "latency": 0, "downloadThroughput": -1, "uploadThroughput": -1});
        self.send_command("Network.enable", &json!({}))?;
        self.send_command("Network.emulateNetworkConditions", &network)
            .map(drop)
    }

    /// Navigates to `url`, as from the address bar.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL cannot be reached.
    pub fn go(&mut self, url: &str) -> Result<(), Failed> {
        let response = self.send_command("Page.navigate", &json!({"url": url}))?;
        match response["errorText"].as_str() {
            // A new page starts at `about:blank`, which is complete at once.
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
        let parameters = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let response = self.send_command("Runtime.evaluate", &parameters)?;
        match response.get("exceptionDetails") {
            Some(exception) => Err(format!("{expression}: {exception}").into()),
            None => Ok(response["result"]["value"].clone()),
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

    /// Waits until the text of the element that `selector` finds contains `text`.
    ///
    /// # Errors
    ///
    /// The errors of [`until`](Self::until).
    pub fn until_text(&mut self, selector: &str, text: &str) -> Result<(), Failed> {
        self.until(&format!(
            "document.querySelector({selector:?})?.textContent.includes({text:?})"
        ))
    }

    /// Waits until `holds` accepts the value of a JavaScript expression.
    fn until_value(&mut self, expression: &str, mut holds: impl FnMut(&Value) -> bool) -> Result<(), Failed> {
        let result = poll(TIMEOUT, || match self.value(expression) {
            Ok(value) if holds(&value) => Ok(()),
            // Expressions fail while the page is being replaced.
            other => Err(other),
        });

        result.or_else(|last_result| {
            let page_text = self.value("location.href + '\\n' + document.body?.innerText")?;
            let page_text = page_text.as_str().unwrap_or_default();
            Err(format!("not within {TIMEOUT:?}: {expression}: {last_result:?}\n{page_text}").into())
        })
    }

    /// Clicks in the middle of the element that `selector` finds, once it is visible, enabled, not covered,
    /// and does not move from one frame to the next.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such element within 20 s.
    pub fn click(&mut self, selector: &str) -> Result<(), Failed> {
        self.click_around(selector, |_| Ok(()))
    }

    /// Like [`click`](Self::click), and calls `meanwhile` while the button of the mouse is down.
    ///
    /// # Errors
    ///
    /// The errors of `click` and of `meanwhile`.
    pub fn click_around(
        &mut self,
        selector: &str,
        meanwhile: impl FnOnce(&mut Self) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let position = self.find_center(selector)?;
        self.send_mouse("mousePressed", &position, 1)?;
        meanwhile(self)?;
        self.send_mouse("mouseReleased", &position, 1)
    }

    /// Double-clicks, and calls `between` after the first click, for example to wait for its response.
    ///
    /// # Errors
    ///
    /// The errors of [`click`](Self::click) and of `between`.
    pub fn double_click(
        &mut self,
        selector: &str,
        between: impl FnOnce(&mut Self) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let position = self.find_center(selector)?;
        self.send_mouse("mousePressed", &position, 1)?;
        self.send_mouse("mouseReleased", &position, 1)?;
        between(self)?;
        self.send_mouse("mousePressed", &position, 2)?;
        self.send_mouse("mouseReleased", &position, 2)
    }

    /// Moves the mouse to the element that `selector` finds, and leaves it there. Returns its position as `[x, y]`.
    ///
    /// # Errors
    ///
    /// The errors of [`click`](Self::click).
    pub fn hover(&mut self, selector: &str) -> Result<Value, Failed> {
        let position = self.find_center(selector)?;
        let event = json!({"type": "mouseMoved", "x": position[0], "y": position[1]});
        self.send_command("Input.dispatchMouseEvent", &event)?;
        Ok(position)
    }

    /// Clicks on whatever is at a `position` that [`hover`](Self::hover) has returned.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser does not respond.
    pub fn click_at(&mut self, position: &Value) -> Result<(), Failed> {
        self.send_mouse("mousePressed", position, 1)?;
        self.send_mouse("mouseReleased", position, 1)
    }

    /// Whether the whole height of the element that `selector` finds can be seen without scrolling.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such element.
    pub fn is_in_window(&mut self, selector: &str) -> Result<bool, Failed> {
        // Positions have fractions, and scrolling does not.
        let is_inside = self.value(&format!(
            "(({{ top, bottom }}) => -1 < top && top < bottom && bottom < innerHeight + 1)
                (document.querySelector({selector:?}).getBoundingClientRect())"
        ))?;
        Ok(is_inside == true)
    }

    fn send_mouse(&mut self, kind: &str, position: &Value, count: u32) -> Result<(), Failed> {
        let event =
            json!({"type": kind, "x": position[0], "y": position[1], "button": "left", "clickCount": count});
        self.send_command("Input.dispatchMouseEvent", &event).map(drop)
    }

    /// Waits until an element can be clicked, and returns its middle as `[x, y]`.
    fn find_center(&mut self, selector: &str) -> Result<Value, Failed> {
        // The script looks for the element twice, two frames apart. It returns `[x, y]` only if the element
        // is on top at that point both times.
        let find_center = format!(
            "(async () => {{
                const find = () => {{
                    const element = document.querySelector({selector:?});
                    element?.scrollIntoView({{ block: 'center', behavior: 'instant' }});
                    const box = element?.getBoundingClientRect() ?? {{}};
                    const [x, y] = [box.x + box.width / 2, box.y + box.height / 2];
                    const isOnTop = element?.contains(document.elementFromPoint(x || -1, y || -1));
                    return isOnTop && !element.disabled && [x, y];
                }};
                const before = find();
                await new Promise(requestAnimationFrame);
                await new Promise(requestAnimationFrame);
                const after = find();
                return String(after) === String(before) && after;
            }})()"
        );

        let mut position = Value::Null;
        self.until_value(&find_center, |found| {
            position = found.clone();
            found.is_array()
        })?;

        Ok(position)
    }

    /// Presses the key `Tab` or `Enter`.
    ///
    /// # Errors
    ///
    /// Returns an error for another key.
    pub fn press(&mut self, key: &str) -> Result<(), Failed> {
        let (code, text) = match key {
            "Tab" => (9, ""),
            "Enter" => (13, "\r"),
            _ => return Err(format!("the key {key} is unknown").into()),
        };

        for kind in ["keyDown", "keyUp"] {
            let event = json!({"type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text});
            self.send_command("Input.dispatchKeyEvent", &event)?;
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
        self.send_command("Input.insertText", &json!({"text": text}))
            .map(drop)
    }

    /// Selects a file in the field that `selector` finds, as the file dialog does.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such field.
    pub fn choose(&mut self, selector: &str, file: &Path) -> Result<(), Failed> {
        let query = json!({"expression": format!("document.querySelector({selector:?})")});
        let field = self.send_command("Runtime.evaluate", &query)?;
        let files = json!({"objectId": field["result"]["objectId"], "files": [file]});
        self.send_command("DOM.setFileInputFiles", &files).map(drop)
    }

    /// Forgets the console output so far. The browser reports each failed request there, also an expected one.
    ///
    /// # Errors
    ///
    /// Returns an error if the browser does not respond.
    pub fn clear_console(&mut self) -> Result<(), Failed> {
        // The round trip collects the output that is still in the pipe.
        self.value("0")?;
        self.browser.console.clear();
        Ok(())
    }

    /// Checks that the page fits the width of the viewport, and that it has written nothing to the console
    /// since it was opened.
    ///
    /// # Errors
    ///
    /// Describes the violation.
    pub fn check(&mut self) -> Result<(), Failed> {
        // The round trip also collects the console output that is still in the pipe.
        let page_width = self.value("document.documentElement.scrollWidth")?;
        if page_width.as_u64() > Some(self.width.into()) {
            return Err(format!("a screen of {} pixels shows a page of {page_width}", self.width).into());
        }

        let console = &self.browser.console;
        if console.is_empty() {
            Ok(())
        } else {
            Err(format!("in the console: {}", console.join("\n")).into())
        }
    }
}

impl Drop for Page<'_> {
    fn drop(&mut self) {
        // This closes the tabs and deletes their cookies. An error is ignored, because the browser may have
        // ended.
        let _ = self.browser.send_command(
            None,
            "Target.disposeBrowserContext",
            &json!({"browserContextId": self.context}),
        );
    }
}
