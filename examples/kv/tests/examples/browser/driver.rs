//! A minimal WebDriver client that controls a real headless browser.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The JSON key under which WebDriver returns an element's ID.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Flags that run the browser headless and without background network access.
const FLAGS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--window-size=1280,900",
];

/// The driver's response or error message.
type Answer = Result<Value, String>;

/// The driver process, killed on drop. End the session first, so that it closes its browser.
struct Driver {
    process: Child,
    // Keep the pipe open, because the driver exits if it cannot write.
    _output: BufReader<ChildStdout>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Driver {
    /// Starts the driver named by `CHROMEDRIVER`, or else the one on the `PATH`, and returns it
    /// with its URL.
    fn start() -> Result<(Self, String), String> {
        let program = std::env::var_os("CHROMEDRIVER").unwrap_or_else(|| "chromedriver".into());
        let mut command = Command::new(&program);
        command.arg("--port=0").stdin(Stdio::null());
        let command = command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command
            .spawn()
            .map_err(|error| format!("{} failed to start: {error}", program.display()))?;
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let mut line = String::new();
        let port = loop {
            line.clear();
            if output.read_line(&mut line).unwrap() == 0 {
                drop(process.wait());
                return Err(format!("{} exited immediately", program.display()));
            }
            let port = line.rsplit_once("successfully on port ");
            if let Some((_, port)) = port {
                break port.trim().trim_end_matches('.').to_owned();
            }
        };
        let driver = Self {
            process,
            _output: output,
        };
        Ok((driver, format!("http://127.0.0.1:{port}/session")))
    }
}

/// A browser with one page.
pub(crate) struct Browser {
    client: reqwest::Client,
    session: String,
    _driver: Driver,
    _profile: TempDir,
}

impl Browser {
    /// Starts a browser. If none is available, prints a notice that bypasses output capture and
    /// returns `None`.
    pub(crate) async fn start() -> Option<Self> {
        match Self::try_start().await {
            Ok(browser) => Some(browser),
            Err(why) => {
                let install = "install chromium and chromium-driver, or set CHROMEDRIVER";
                let line = format!("skipped: the page in a browser, because {why} ({install})\n");
                std::io::stderr().write_all(line.as_bytes()).unwrap();
                None
            }
        }
    }

    async fn try_start() -> Result<Self, String> {
        let (driver, sessions) = Driver::start()?;
        let profile = tempfile::tempdir().unwrap();
        let mut flags = FLAGS.map(str::to_owned).to_vec();
        flags.push(format!("--user-data-dir={}", profile.path().display()));
        if is_root() {
            // Chromium's sandbox does not work as root.
            flags.push("--no-sandbox".to_owned());
        }
        let wanted = json!({
            "goog:chromeOptions": { "args": flags },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let client = reqwest::Client::builder().no_proxy();
        let client = client.timeout(Duration::from_secs(60)).build().unwrap();
        let begin = json!({ "capabilities": { "alwaysMatch": wanted } });
        let begun = ask(&client, Method::POST, &sessions, Some(begin)).await?;
        let id = begun["sessionId"].as_str().unwrap();
        Ok(Self {
            session: format!("{sessions}/{id}"),
            client,
            _driver: driver,
            _profile: profile,
        })
    }

    async fn try_ask(&self, method: Method, path: &str, body: Option<Value>) -> Answer {
        let url = format!("{}{path}", self.session);
        ask(&self.client, method, &url, body).await
    }

    async fn ask(&self, method: Method, path: &str, body: Option<Value>) -> Value {
        let answer = self.try_ask(method, path, body).await;
        answer.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    pub(crate) async fn open(&self, url: &str) {
        let body = json!({ "url": url });
        self.ask(Method::POST, "/url", Some(body)).await;
    }

    /// Runs `script` as a function body in the page and returns its result.
    pub(crate) async fn run(&self, script: &str) -> Value {
        let body = json!({ "script": script, "args": [] });
        self.ask(Method::POST, "/execute/sync", Some(body)).await
    }

    /// Returns the WebDriver paths of all elements that match a CSS selector.
    async fn elements(&self, selector: &str) -> Vec<String> {
        let body = json!({ "using": "css selector", "value": selector });
        let found = self.ask(Method::POST, "/elements", Some(body)).await;
        let found = found.as_array().unwrap().iter();
        let path = |element: &Value| format!("/element/{}", element[ELEMENT].as_str().unwrap());
        found.map(path).collect()
    }

    async fn element(&self, selector: &str) -> String {
        let mut found = self.elements(selector).await;
        assert_eq!(found.len(), 1, "{selector}");
        found.remove(0)
    }

    /// Clicks an element as a user would. Fails if another element covers it.
    pub(crate) async fn click(&self, selector: &str) {
        let path = format!("{}/click", self.element(selector).await);
        self.ask(Method::POST, &path, Some(json!({}))).await;
    }

    pub(crate) async fn write(&self, selector: &str, text: &str) {
        let path = format!("{}/value", self.element(selector).await);
        let body = json!({ "text": text });
        self.ask(Method::POST, &path, Some(body)).await;
    }

    /// Returns the accessible names of the visible elements that match `selector`.
    pub(crate) async fn labels(&self, selector: &str) -> Vec<String> {
        let mut labels = Vec::new();
        for element in self.elements(selector).await {
            match self.label(&element).await {
                Ok(label) => labels.extend(label),
                // The page may have replaced the element in the meantime.
                Err(gone) if gone.contains("stale element") => {}
                Err(error) => panic!("{selector}: {error}"),
            }
        }
        labels
    }

    async fn label(&self, element: &str) -> Result<Option<String>, String> {
        let of = async |what| {
            let path = format!("{element}/{what}");
            self.try_ask(Method::GET, &path, None).await
        };
        if of("displayed").await? != true {
            return Ok(None);
        }
        let label = of("computedlabel").await?;
        Ok(Some(label.as_str().unwrap().to_owned()))
    }

    /// Emulates a screen of `width` by `height` pixels.
    pub(crate) async fn resize(&self, width: u32, height: u32) {
        let params = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600,
        });
        let body = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
        self.ask(Method::POST, "/goog/cdp/execute", Some(body))
            .await;
    }

    /// Returns the browser's console messages since the last call.
    pub(crate) async fn complaints(&self) -> Vec<String> {
        let body = json!({ "type": "browser" });
        let log = self.ask(Method::POST, "/se/log", Some(body)).await;
        let lines = log.as_array().unwrap().iter();
        lines.map(|line| line["message"].to_string()).collect()
    }

    pub(crate) async fn end(self) {
        self.ask(Method::DELETE, "", None).await;
    }
}

async fn ask(client: &reqwest::Client, method: Method, url: &str, body: Option<Value>) -> Answer {
    let mut request = client.request(method, url);
    if let Some(body) = body {
        request = request.json(&body);
    }
    let answer = request.send().await.map_err(|error| error.to_string())?;
    let is_done = answer.status().is_success();
    let mut answer: Value = answer.json().await.map_err(|error| error.to_string())?;
    let value = answer["value"].take();
    if is_done {
        return Ok(value);
    }
    let said = value["message"].as_str().unwrap_or_default();
    Err(said.lines().next().unwrap_or_default().to_owned())
}

#[cfg(target_os = "linux")]
fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

#[cfg(not(target_os = "linux"))]
const fn is_root() -> bool {
    false
}
