//! Pages and filters of lists.

use service::list::{Frame, Listing, Query};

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
        "href=\"./boards/a?season=2&amp;q=%22a%26b%22&amp;after=x+y\">Next page",
        "hidden>First page",
    ] {
        assert!(html.contains(part), "{part}: {html}");
    }
}
