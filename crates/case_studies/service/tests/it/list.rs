//! Pages and filters of lists.

use service::list::{Frame, Listing, Position, Query};

fn parse(query: &str) -> Query {
    Query::parse(&format!("/?{query}").parse().unwrap(), 2, 10).unwrap()
}

#[test]
fn only_a_list_that_is_cut_has_a_next_page() {
    for (count, next) in [(0, None), (2, None), (3, Some(2))] {
        let listing = Listing::cut(1..=count, 2, |item| *item);
        assert_eq!((listing.items.len(), listing.next), (count.min(2), next));
    }
}

#[test]
fn a_filter_ignores_case_accents_and_surrounding_spaces() {
    for (query, matches) in [
        ("", true),
        ("q=+", true),
        ("q=+bERG+", true),
        ("q=K%C3%96LN", true),
        ("q=koln", true),
        ("q=GIESSEN", true),
        ("q=bonn", false),
        ("q=Heidelberger", false),
    ] {
        assert_eq!(
            parse(query).matches(["Heidelberg", "Köln", "Gießen"]),
            matches,
            "{query}"
        );
    }
}

#[test]
fn the_links_of_a_page_keep_its_filter_and_parameters() {
    let frame = Frame {
        path: "boards/a",
        parameters: &[("season", "2")],
        text: "\"a&b\"",
        shown: Some(2),
        next: Some("x y".to_owned()),
        ..Frame::default()
    };

    let html = frame.around(&maud::html! {}).into_string();
    for part in [
        "value=\"&quot;a&amp;b&quot;\"",
        "Showing 2; there are more.",
        "href=\"./boards/a?season=2&amp;q=%22a%26b%22&amp;after=x+y&amp;back=\">Next page",
        "hidden>First page",
    ] {
        assert!(html.contains(part), "{part}: {html}");
    }
}

/// The query of a link of the pager; `None` if it is hidden.
fn link(frame: &Frame<'_>, name: &str) -> Option<String> {
    let html = frame.around(&maud::html! {}).into_string();
    let (_, rest) = html.split_once(&format!("class=\"{name}\" href=\"./")).unwrap();
    let (query, rest) = rest.split_once('"').unwrap();
    (!rest.starts_with(" hidden")).then(|| query.replace("&amp;", "&"))
}

#[test]
fn previous_page_retraces_the_last_fifty_pages() {
    let frame = |query: &str, next: u32| Frame {
        position: Position::of(&format!("/{query}").parse().unwrap()),
        next: Some(next.to_string()),
        ..Frame::default()
    };

    let mut query = String::new();
    for page in 1..=60 {
        query = link(&frame(&query, page), "next").unwrap();
    }
    for page in (10..60).rev() {
        query = link(&frame(&query, 0), "previous").unwrap();
        assert_eq!(parse(&query[1..]).after, Some(page.to_string()));
    }
    assert_eq!(link(&frame(&query, 0), "previous"), None);
    assert_eq!(link(&frame(&query, 0), "first").unwrap(), "");
}

#[test]
fn an_offset_needs_no_trail() {
    for (after, previous) in [(0, None), (5, Some("")), (20, Some("")), (60, Some("?after=40"))] {
        let frame = Frame {
            position: Position::offset(after, 20),
            next: Some("80".to_owned()),
            ..Frame::default()
        };
        assert_eq!(link(&frame, "previous").as_deref(), previous);
        assert_eq!(link(&frame, "next").unwrap(), "?after=80");
    }
}

#[test]
fn only_the_first_page_of_a_search_finds_nothing() {
    for (text, after, count) in [
        ("", 0, ">No points yet.<"),
        ("ann", 0, ">Nothing found.<"),
        ("ann", 20, ">There is nothing on this page any more.<"),
    ] {
        let frame = Frame {
            text,
            empty: "No points yet.",
            position: Position::offset(after, 20),
            shown: Some(0),
            ..Frame::default()
        };
        assert!(
            frame.around(&maud::html! {}).into_string().contains(count),
            "{count}"
        );
    }
}
