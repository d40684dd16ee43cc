//! The frame around every page: navigation, the signed-in user, the age of the data, and links to
//! the other masters.
//!
//! Every page can be read without scripts, styles or colours. It has landmarks and one `h1`, its
//! tables have captions and headers, and each status is given in words. If this master's lease has
//! expired, a warning that the data may be stale comes before the content.

use crate::asset;
use crate::components::timestamp;
use crate::html::{Document, Path};
use crate::navigation::navigation_bar;
use crate::notices::prose;
use crate::session::Viewer;
use axum::response::{IntoResponse, Response};
use maud::{DOCTYPE, Html, html};
use saltern_api::http::HttpError;
use saltern_api::http::json::Json;
use saltern_api::routes::Api;
use saltern_api_types::{Answer, ApiErrorCode};
use saltern_wire::LogicalTime;
use saltern_wire::io::Address;
use saltern_wire::time::human_millis;

pub use super::navigation::Tab;

/// The source and age of the data on a page.
#[derive(Debug, Clone)]
pub struct Freshness {
    /// The name of the master that answered.
    pub master: String,
    /// The cluster time of the data.
    pub as_of: LogicalTime,
    /// The last log index that the master had applied.
    pub log_index: u64,
    /// The time since the master last heard from a majority, in milliseconds. It is `None` if that
    /// was recent enough for its data to count as current.
    pub stale_ms: Option<u64>,
}

impl Freshness {
    /// Splits the answer of an API handler into its freshness and its value.
    pub fn split<T>(Json(answer): Json<Answer<T>>) -> (Self, T) {
        let Answer { log_index, as_of, stale_ms, master, value } = answer;
        (Self { master, as_of, log_index: log_index.0, stale_ms }, value)
    }

    /// Returns the time to measure ages against: the current cluster time, but never a time before
    /// that of the data.
    pub fn now(&self, api: &Api) -> LogicalTime {
        self.as_of.max(api.consensus.now())
    }
}

/// Another master of the cluster, whose web UI the user can switch to.
pub struct OtherMaster {
    /// The master's name.
    pub name: String,
    /// The address of the master's API.
    pub address: Address,
}

/// Returns all masters except this one.
pub fn other_masters(api: &Api) -> Vec<OtherMaster> {
    let Some(master_list) = api.master_list() else { return Vec::new() };

    let others = master_list.masters.iter().filter(|master| master.id != api.consensus.id());
    others
        .map(|master| OtherMaster {
            name: master.name.clone(),
            address: master.endpoints.api.clone(),
        })
        .collect()
}

/// Returns the path of the event stream that reports every change in the cluster.
pub fn all_events() -> Path {
    Path::new("/ui/stream/events")
}

/// The content of one web UI page, without the shared header, navigation and footer.
pub struct Page<'a> {
    /// The page's heading, which is also its title.
    pub title: &'a str,
    /// The entry to highlight in the navigation bar.
    pub tab: Tab,
    /// The age of the data, or `None` if the page shows no replicated state.
    pub freshness: Option<Freshness>,
    /// The event stream that tells the script when to refresh the page, if there is one.
    pub stream: Option<Path>,
    /// The content below the heading.
    pub body: Html,
}

impl Page<'_> {
    /// Renders the page for a signed-in user, as a response with status 200.
    pub fn respond(&self, api: &Api, viewer: &Viewer) -> Response {
        self.render(Some(viewer), &other_masters(api)).into_response()
    }

    /// Renders the page, which holds a form, with the reason why the form's input is invalid. The
    /// user can then correct the input in place. The response has the status of `error`.
    ///
    /// Fails with `error` itself if that has another cause than the input.
    pub fn explain_invalid(
        mut self,
        api: &Api,
        viewer: &Viewer,
        error: HttpError,
    ) -> Result<Response, HttpError> {
        if error.0.code != ApiErrorCode::Invalid {
            return Err(error);
        }

        let reason = prose(&error.0.message);
        self.body = html! { (self.body) p class="alert bad" role="alert" { (reason) } };
        Ok((error.status(), self.respond(api, viewer)).into_response())
    }

    /// Renders the complete page with its header and footer, which links to the `others` masters.
    /// Without a signed-in `viewer`, the page has no navigation.
    pub fn render(&self, viewer: Option<&Viewer>, others: &[OtherMaster]) -> Document {
        let stale_ms = self.freshness.as_ref().and_then(|freshness| freshness.stale_ms);

        Document::new(html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) " · Saltern" }
                    link rel="icon" href=(asset::icon());
                    link rel="stylesheet" href=(asset::stylesheet());
                    script src=(asset::script()) defer {}
                }
                body data-stream=[self.stream.as_ref()] {
                    // This link lets keyboard users skip the navigation.
                    a class="skip" href="#main" { "Skip to content" }
                    header {
                        @if let Some(viewer) = viewer { (navigation_bar(viewer, self.tab)) }
                    }

                    // The script shows this alert when the master stops answering.
                    div id="silent" class="alert bad" role="alert" hidden {}

                    main id="main" tabindex="-1" {
                        @if let Some(stale_ms) = stale_ms { (stale_warning(stale_ms, others)) }
                        h1 { (self.title) }
                        (self.body)
                    }
                    (self.footer(others))
                }
            }
        })
    }

    /// Renders the footer: the source of the data, the other masters and the state of the stream.
    fn footer(&self, others: &[OtherMaster]) -> Html {
        html! {
            footer {
                @if let Some(freshness) = &self.freshness {
                    p id="fresh" data-live="" {
                        "Data from master " b { (freshness.master) }
                        " at log index " (freshness.log_index) ", " (timestamp(freshness.as_of))
                    }
                }
                @if !others.is_empty() {
                    p id="others" { "Other masters: " (master_links(others)) }
                }
                @if self.stream.is_some() {
                    noscript {
                        p {
                            "This page does not update automatically without JavaScript. "
                            "Reload it to see changes."
                        }
                    }
                    p id="live" role="status" {}
                }
            }
        }
    }
}

/// Renders the warning that this master has lost contact with the majority.
fn stale_warning(stale_ms: u64, others: &[OtherMaster]) -> Html {
    html! {
        div class="alert bad" role="alert" {
            p {
                "This master has had no contact with a majority of the masters for "
                (human_millis(stale_ms))
                ". The data shown may be out of date, and you cannot make changes here."
            }
            p { "Try another master: " (master_links(others)) }
        }
    }
}

/// Renders a comma-separated list of links to the start pages of `masters`.
fn master_links(masters: &[OtherMaster]) -> Html {
    html! {
        @if masters.is_empty() { "none." }
        @for (index, master) in masters.iter().enumerate() {
            @if index > 0 { ", " }
            a href={ "https://" (master.address) "/ui/" } { (master.name) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_page_starts_with_a_warning() {
        let freshness = Freshness {
            master: "m-1".into(),
            as_of: LogicalTime::ZERO,
            log_index: 9,
            stale_ms: Some(65_000),
        };

        let others = [OtherMaster { name: "m-2".into(), address: Address::new("10.0.0.2", 4511) }];
        let page = Page {
            title: "Keys",
            tab: Tab::Keys,
            freshness: Some(freshness),
            stream: None,
            body: Html::default(),
        };

        let html = page.render(None, &others).into_string();

        let warning = html.find("no contact with a majority of the masters for 65 s");
        let heading = html.find("<h1>Keys</h1>");
        assert!(warning.is_some() && warning < heading, "{html}");
        assert!(html.contains("<a href=\"https://10.0.0.2:4511/ui/\">m-2</a>"), "{html}");
    }
}
