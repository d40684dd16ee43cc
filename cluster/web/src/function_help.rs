//! The help on execution functions, from their reference pages.
//!
//! The pages use little of Markdown: paragraphs, lists, code, bold text, links and a few tables.
//! A link is reduced to its text, because the master does not serve the documentation site.

use crate::html::Path;
use crate::job_form::has_dry_run;
use maud::{Html, html};
use saltern_reference::Kind;
use saltern_wire::catalog;

/// A part of a reference page. Blank lines separate the parts.
#[derive(Debug, PartialEq)]
enum Block {
    Paragraph(String),
    List(Vec<String>),
    /// Code or a table, which is shown as it is written.
    Verbatim(String),
}

/// Renders the names of the built-in functions, which the browser suggests while the user types.
pub fn suggestions() -> Html {
    html! {
        datalist id="functions" {
            @for entry in catalog::all() { option value=(entry.name) {} }
        }
    }
}

/// Renders the help on `function`. If it is not built in, lists the functions that begin with that
/// text, so that the name of a module leads to its functions.
pub fn help(function: &str) -> Html {
    if function.is_empty() {
        return Html::default();
    }

    let section = Kind::Execution.sections().find(|section| section.name == function);
    let names = catalog::all().map(|entry| entry.name);
    let similar: Vec<&str> = names.filter(|name| name.starts_with(function)).collect();

    html! {
        section class="help" {
            h2 { "Help on " code { (function) } }
            @if let Some(section) = section {
                @if !has_dry_run(function) {
                    p class="hint" { "The switch Dry run does not work for this function." }
                }
                @for block in parse_blocks(section.text) { (render_block(&block)) }
            } @else if similar.is_empty() {
                p {
                    "This function is not built in. If it comes from your state tree or from "
                    "Salt, run " code { "sys.doc" } " on a minion to see its help."
                }
            } @else {
                p class="names" {
                    @for name in &similar {
                        @let path = Path::new("/ui/run").query("function", name);
                        a href=(path) { (name) } " "
                    }
                }
            }
        }
    }
}

fn parse_blocks(markdown: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = markdown.lines();

    while let Some(first) = lines.next() {
        if first.trim().is_empty() {
            continue;
        }
        if first.trim_start().starts_with("```") {
            let code = lines.by_ref().take_while(|line| line.trim() != "```");
            let code = code.collect::<Vec<_>>().join("\n");

            // A signature is wrapped for a wider page, so let the browser wrap it instead.
            let is_signature = blocks.is_empty();
            let code = if is_signature { code.replace(",\n    ", ", ") } else { code };
            blocks.push(Block::Verbatim(code));
            continue;
        }

        let rest = lines.by_ref().take_while(|line| !line.trim().is_empty());
        let text = std::iter::once(first).chain(rest).collect::<Vec<_>>().join("\n");
        blocks.push(if let Some(items) = text.strip_prefix("- ") {
            Block::List(items.split("\n- ").map(str::to_owned).collect())
        } else if text.starts_with('|') {
            Block::Verbatim(text)
        } else {
            Block::Paragraph(text.trim_start_matches(['#', ' ']).to_owned())
        });
    }

    blocks
}

fn render_block(block: &Block) -> Html {
    match block {
        Block::Paragraph(text) => html! { p { (render_inline(text)) } },
        Block::List(items) => html! { ul { @for item in items { li { (render_inline(item)) } } } },
        Block::Verbatim(text) => html! { pre { (text) } },
    }
}

/// Renders the code spans and the bold text of a paragraph or a list item.
fn render_inline(text: &str) -> Html {
    let has_links = text.contains("](");

    html! {
        @for (index, span) in text.split('`').enumerate() {
            @if index % 2 == 1 {
                code { (span) }
            } @else {
                @let plain = if has_links { remove_link_syntax(span) } else { span.to_owned() };
                @for (index, part) in plain.split("**").enumerate() {
                    @if index % 2 == 1 { strong { (part) } } @else { (part) }
                }
            }
        }
    }
}

/// Removes the brackets and the destinations of links. A link's text may continue in another span.
fn remove_link_syntax(span: &str) -> String {
    let mut parts = span.split("](");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(part.split_once(')').map_or(part, |(_, after)| after));
    }
    text.replace('[', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markdown_becomes_markup() {
        let markdown = "```python\nf(a)\n\ng(<b>)\n```\n\n**Arguments**\n\n\
                        - `a`: See [`x.y`](x.md#xy) and\n  more.\n- `[b]`";

        let blocks = parse_blocks(markdown);
        let html = html! { @for block in &blocks { (render_block(block)) } }.into_string();

        let expected = "<pre>f(a)\n\ng(&lt;b&gt;)</pre><p><strong>Arguments</strong></p><ul><li>\
                        <code>a</code>: See <code>x.y</code> and\n  more.</li><li><code>[b]</code>\
                        </li></ul>";
        assert_eq!(html, expected);
    }

    #[test]
    fn every_built_in_function_has_help_with_its_signature() {
        for entry in catalog::all() {
            let html = help(entry.name).into_string();
            assert!(html.contains(&format!("<pre>{}(", entry.name)), "{html}");
        }
    }

    #[test]
    fn the_name_of_a_module_lists_its_functions() {
        assert!(help("pkg").into_string().contains("/ui/run?function=pkg.install\""));
        assert!(help("custom.thing").into_string().contains("is not built in"));
    }
}
