//! The frame of every page: where one is, who is signed in, how fresh it all is, and where the same page stands at other masters.
//!
//! **Invariants.** A page can be read without scripts, styles or colours: landmarks, one heading of the first level, tables with
//! captions and headings, states in words. A page that is older than the lease says so before anything else. What may
//! change while the page is open is in sections ([`live`]) that the script replaces with fresh HTML from this master, so there is only
//! one renderer.

use super::asset;
use super::html::{Element, Html, Path, document, el};
use super::session::{FORM_KEY, Viewer};
use crate::routes::Api;
use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use saltern_wire::LogicalTime;
use saltern_wire::access::Role;
use saltern_wire::api::{Answer, Coverage};
use saltern_wire::io::Address;
use std::time::Duration;

/// The pages, as the navigation names them.
const PAGES: [(Tab, &str, &str); 10] = [
    (Tab::Cluster, "/ui/", "Cluster"),
    (Tab::Minions, "/ui/minions", "Minions"),
    (Tab::Keys, "/ui/keys", "Keys"),
    (Tab::Jobs, "/ui/jobs", "Jobs"),
    (Tab::Run, "/ui/run", "Run"),
    (Tab::Drift, "/ui/drift", "Drift"),
    (Tab::Files, "/ui/files", "Files"),
    (Tab::Mine, "/ui/mine", "Mine"),
    (Tab::Events, "/ui/events", "Events"),
    (Tab::Drills, "/ui/drills", "Drills"),
];

/// Which of the pages one is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tab {
    /// Members, quorum, leader.
    Cluster,
    /// Who is where.
    Minions,
    /// Who may work.
    Keys,
    /// What was asked.
    Jobs,
    /// Asking for something.
    Run,
    /// What has changed on hosts.
    Drift,
    /// Environments and their revisions.
    Files,
    /// What minions publish.
    Mine,
    /// What happens.
    Events,
    /// What was rehearsed.
    Drills,
    /// None of them: signing in, errors.
    None,
}

/// How fresh a page is.
#[derive(Debug, Clone)]
pub struct Fresh {
    /// The master that made it.
    pub master: String,
    /// The truth's time at what it shows.
    pub as_of: LogicalTime,
    /// What that master had applied.
    pub revision: u64,
    /// For how long it has heard no majority, if its lease has passed.
    pub stale_ms: Option<u64>,
}

impl Fresh {
    /// Takes an answer apart.
    pub fn of<T>(Json(answer): Json<Answer<T>>) -> (Self, T) {
        let Answer { revision, as_of, stale_ms, master, value } = answer;
        (Self { master, as_of, revision: revision.0, stale_ms }, value)
    }
}

/// One page.
pub struct Page<'a> {
    /// Its heading and title.
    pub title: &'a str,
    /// Where it stands in the navigation.
    pub place: Tab,
    /// How fresh it is; `None` for pages that show nothing of the truth.
    pub fresh: Option<Fresh>,
    /// What tells the script that the page is no longer what it was.
    pub stream: Option<Path>,
    /// What it says.
    pub body: Html,
}

/// The other masters, by name and address.
pub type Others = Vec<(String, Address)>;

/// Where else the page can be asked for.
pub fn others(api: &Api) -> Others {
    let Some(directory) = api.directory() else { return Vec::new() };
    let elsewhere = directory.masters.iter().filter(|master| master.id != api.truth.id());
    elsewhere.map(|master| (master.name.clone(), master.endpoints.api.clone())).collect()
}

/// Sends a page to a signed-in operator.
pub fn page(api: &Api, viewer: &Viewer, page: Page<'_>) -> Response {
    respond(StatusCode::OK, render(Some(viewer), &others(api), page))
}

/// Sends markup.
pub fn respond(status: StatusCode, html: Html) -> Response {
    let kind = HeaderValue::from_static("text/html; charset=utf-8");
    (status, [(header::CONTENT_TYPE, kind)], html.into_string()).into_response()
}

/// A whole document.
pub fn render(viewer: Option<&Viewer>, others: &Others, page: Page<'_>) -> Html {
    let head = Html::none()
        .and(el("meta").attr("charset", "utf-8"))
        .and(el("meta").attr("name", "viewport").attr("content", "width=device-width, initial-scale=1"))
        .and(el("meta").attr("name", "color-scheme").attr("content", "light dark"))
        .and(el("title").text(page.title).text(" · Saltern"))
        .and(el("link").attr("rel", "icon").href(&asset::icon()))
        .and(el("link").attr("rel", "stylesheet").href(&asset::style()))
        .and(el("script").src(&asset::script()).flag("defer", true));
    let main = el("main")
        .attr("id", "main")
        .attr("tabindex", "-1")
        .child(stale(page.fresh.as_ref(), others))
        .child(el("h1").text(page.title))
        .child(page.body);
    let body = el("body")
        .attr_if("data-stream", page.stream.as_ref().map(Path::as_str))
        .child(skip())
        .child(el("header").child(viewer.map(|viewer| banner(viewer, page.place))))
        .child(el("div").attr("id", "silent").class("alert bad").attr("role", "alert").flag("hidden", true))
        .child(main)
        .child(foot(page.fresh.as_ref(), others, page.stream.is_some()));
    document(head, body)
}

/// A link that lets keyboard users skip the navigation.
fn skip() -> Element {
    el("a").class("skip").href(&Path::to("#main")).text("Skip to the content")
}

fn banner(viewer: &Viewer, place: Tab) -> Html {
    let entry = |(held, path, name): (Tab, &'static str, &'static str)| {
        let link = el("a").href(&Path::to(path)).attr_if("aria-current", (held == place).then_some("page")).text(name);
        el("li").child(link)
    };
    let may_run = viewer.may(Role::Operator);
    let pages = PAGES.into_iter().filter(|(place, ..)| *place != Tab::Run || may_run);
    let nav = el("nav").attr("aria-label", "Pages").child(el("ul").children(pages.map(entry)));
    let leave = form(viewer, &Path::to("/ui/logout")).class("leave").child(
        el("span")
            .child(el("span").class("wide").text("Signed in as "))
            .child(el("b").text(&viewer.name))
            .text(format!(" ({})", viewer.role)),
    );
    let leave = leave.child(el("button").class("quiet").text("Sign out"));
    Html::none().and(el("p").class("brand").child(el("a").href(&Path::to("/ui/")).text("Saltern"))).and(nav).and(leave)
}

/// The warning at the top of the page that its content may be stale.
fn stale(fresh: Option<&Fresh>, others: &Others) -> Option<Element> {
    let ms = fresh?.stale_ms?;
    let text = format!(
        "This master has heard no majority of the masters for {}. What you see may be old, and nothing can be changed here.",
        span(Duration::from_millis(ms))
    );
    let ask = el("p").text("Ask another one: ").child(elsewhere(others));
    Some(el("div").class("alert bad").attr("role", "alert").child(el("p").text(text)).child(ask))
}

fn elsewhere(others: &Others) -> Html {
    if others.is_empty() {
        return Html::text("there is none.");
    }
    let link = |(at, (name, address)): (usize, &(String, Address))| {
        let comma = if at == 0 { "" } else { ", " };
        Html::text(comma).and(el("a").href_at(address, &Path::to("/ui/")).text(name))
    };
    others.iter().enumerate().map(link).collect()
}

fn foot(fresh: Option<&Fresh>, others: &Others, is_live: bool) -> Element {
    let mut foot = el("footer");
    if let Some(fresh) = fresh {
        let said = el("p")
            .attr("id", "fresh")
            .attr("data-live", "")
            .text("As ")
            .child(el("b").text(&fresh.master))
            .text(format!(" says, at revision {}, ", fresh.revision));
        foot = foot.child(said.child(time(fresh.as_of)));
    }
    if !others.is_empty() {
        foot = foot.child(el("p").attr("id", "others").text("Other masters: ").child(elsewhere(others)));
    }
    if is_live {
        let still = "Without scripts this page stays as it is: load it again to see what has changed.";
        foot = foot.child(el("noscript").child(el("p").text(still)));
        foot = foot.child(el("p").attr("id", "live").attr("role", "status"));
    }
    foot
}

/// A form that changes something.
pub fn form(viewer: &Viewer, to: &Path) -> Element {
    let key = el("input").attr("type", "hidden").attr("name", FORM_KEY).attr("value", &viewer.form_key);
    el("form").attr("method", "post").action(to).child(key)
}

/// A section that is replaced while it is looked at.
pub fn live(id: &'static str, body: impl Into<Html>) -> Element {
    el("section").attr("id", id).attr("data-live", "").child(body)
}

/// A table that a narrow screen moves sideways, not the page. `heads` are its columns; a name that begins with `~` is left out where
/// there is no room.
pub fn table<R: Into<Html>>(caption: &str, heads: &[&str], rows: impl IntoIterator<Item = R>) -> Element {
    let head = |name: &&str| match name.strip_prefix('~') {
        Some(name) => el("th").attr("scope", "col").class("wide").text(name),
        None => el("th").attr("scope", "col").text(name),
    };
    let table = el("table")
        .child(el("caption").text(caption))
        .child(el("thead").child(el("tr").children(heads.iter().map(head))))
        .child(el("tbody").children(rows));
    el("div").class("scroll").attr("role", "region").attr("aria-label", caption).attr("tabindex", "0").child(table)
}

/// One cell.
pub fn cell(content: impl Into<Html>) -> Element {
    el("td").child(content)
}

/// A cell for which a narrow screen has no room.
pub fn wide(content: impl Into<Html>) -> Element {
    el("td").class("wide").child(content)
}

/// The cell that names its row.
pub fn row_name(content: impl Into<Html>) -> Element {
    el("th").attr("scope", "row").child(content)
}

/// A term and what is said of it.
pub fn fact(term: &str, content: impl Into<Html>) -> Element {
    el("div").child(el("dt").text(term)).child(el("dd").child(content))
}

/// Said where who is connected matters and not every master was heard.
pub fn partly_heard(coverage: Option<Coverage>) -> Option<Element> {
    let Coverage { masters_heard, masters_all } = coverage.filter(|coverage| !coverage.is_whole())?;
    Some(badge(Mood::Warn, format!("by what {masters_heard} of {} say", plural(u64::from(masters_all), "master"))))
}

/// How good something is: a word, a sign and a colour, in this order of importance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mood {
    /// As it should be.
    Good,
    /// Under way.
    Busy,
    /// To be looked at.
    Warn,
    /// Broken.
    Bad,
    /// Neither.
    Plain,
}

/// A state in a word.
pub fn badge(mood: Mood, word: impl std::fmt::Display) -> Element {
    let (class, sign) = match mood {
        Mood::Good => ("state good", "✓"),
        Mood::Busy => ("state busy", "…"),
        Mood::Warn => ("state warn", "!"),
        Mood::Bad => ("state bad", "✕"),
        Mood::Plain => ("state plain", "–"),
    };
    el("span").class(class).child(el("span").class("sign").attr("aria-hidden", "true").text(sign)).text(" ").text(word)
}

/// A moment, to the second; the rest of it in its title.
pub fn time(at: LogicalTime) -> Element {
    let whole = at.to_string();
    let shown = whole.get(..19).unwrap_or(&whole).replace('T', " ");
    el("time").attr("datetime", &whole).attr("title", &whole).text(shown).text(" UTC")
}

/// A moment and how long ago that was, by the truth's time.
pub fn ago(at: LogicalTime, now: LogicalTime) -> Html {
    let ago = el("span").class("ago").text(format!("{} ago", span(now.since(at))));
    Html::from(time(at)).and(" ").and(ago)
}

/// A length of time, short.
pub fn span(length: Duration) -> String {
    let (seconds, ms) = (length.as_secs(), length.as_millis());
    match seconds {
        0 if ms < 10 => format!("{:.1} ms", length.as_secs_f64() * 1000.0),
        0 => format!("{ms} ms"),
        1..=9 => format!("{:.1} s", length.as_secs_f64()),
        10..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Text of at most so many letters.
pub fn short(text: &str, letters: usize) -> String {
    match text.char_indices().nth(letters) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text.to_owned(),
    }
}

/// "3 minions", "1 minion".
pub fn plural(count: u64, one: &str) -> String {
    if count == 1 { format!("1 {one}") } else { format!("{count} {one}s") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_of_time_are_short() {
        for (ms, expect) in [
            (0, "0.0 ms"),
            (7, "7.0 ms"),
            (250, "250 ms"),
            (2_500, "2.5 s"),
            (61_000, "61 s"),
            (600_000, "10 min"),
            (10_800_000, "3 h"),
            (864_000_000, "10 days"),
        ] {
            assert_eq!(span(Duration::from_millis(ms)), expect);
        }
        assert_eq!((short("äöü", 2).as_str(), short("äöü", 3).as_str()), ("äö…", "äöü"));
    }

    #[test]
    fn a_page_that_may_be_old_says_so_first() {
        let fresh = Fresh { master: "m-1".into(), as_of: LogicalTime::ZERO, revision: 9, stale_ms: Some(65_000) };
        let others = vec![("m-2".to_owned(), Address::new("10.0.0.2", 4511))];
        let page = Page { title: "Keys", place: Tab::Keys, fresh: Some(fresh), stream: None, body: Html::none() };
        let sent = render(None, &others, page).into_string();
        let (alert, heading) = (sent.find("no majority of the masters for 65 s"), sent.find("<h1>Keys</h1>"));
        assert!(alert.is_some() && alert < heading, "{sent}");
        assert!(sent.contains("<a href=\"https://10.0.0.2:4511/ui/\">m-2</a>"), "{sent}");
    }
}
