//! The parts that all reports share: the frame of an HTML page, and escaping for XML.
//!
//! Reports are written with maud's `html!`, which escapes every value. This module additionally
//! replaces control characters with `?`, because XML does not allow them.

use maud::{DOCTYPE, Html, html};

/// Renders a self-contained HTML page that has `content` as its main element.
///
/// `stylesheet` is embedded without escaping, so it must be part of the program.
pub fn html_page(title: &str, stylesheet: &'static str, content: Html) -> String {
    let page = html! {
        (DOCTYPE) "\n"
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { "\n" (Html::from_already_escaped_const(stylesheet)) }
            }
            body { main { (content) } }
        }
        "\n"
    };
    replace_control_characters(page)
}

/// Escapes `text` for XML content or an XML attribute.
///
/// JUnit files use this function because `html!` cannot write XML's self-closing tags.
pub fn escape_xml(text: &str) -> String {
    replace_control_characters(html! { (text) }).replace('\'', "&#39;")
}

/// Replaces all control characters except line feeds and tabs with `?`.
fn replace_control_characters(markup: Html) -> String {
    let is_forbidden = |c: char| c.is_control() && c != '\n' && c != '\t';
    markup.into_string().replace(is_forbidden, "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_text_has_no_markup_and_no_control_characters() {
        assert_eq!(escape_xml("<a>&\"'\u{1b}\n\t"), "&lt;a&gt;&amp;&quot;&#39;?\n\t");
    }

    #[test]
    fn a_page_escapes_everything_but_its_stylesheet() {
        let page = html_page("a<b", "p > i {}", html! { p { "\0<" } });

        assert!(page.contains("<title>a&lt;b</title>"), "{page}");
        assert!(page.contains("<style>\np > i {}</style>"), "{page}");
        assert!(page.contains("<main><p>?&lt;</p></main>"), "{page}");
    }
}
