//! Conformance cases. Wildcards in patterns.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//!
//! A topic consists of *tokens* separated by dots. The names of the cases call `*`, which matches one token,
//! a *star*. They call a final `>`, which matches one or more, a *rest*.

use super::{Case, Fixture, next_payload};

/// Makes a case of each row: its name, a pattern, a topic, and whether the pattern matches the topic.
macro_rules! table {
    ($($name:ident: $pattern:literal $topic:literal $matches:literal,)+) => {
        vec![$(Case::new(stringify!($name), |fixture| Box::pin(check_match(fixture, $pattern, $topic, $matches)))),+]
    };
}

pub(super) fn cases() -> Vec<Case> {
    table! {
        a_literal_is_its_topic: "a.b" "a.b" true,
        a_literal_is_no_other_topic: "a.b" "a.c" false,
        a_literal_is_no_longer_topic: "a.b" "a.b.c" false,
        a_literal_is_no_shorter_topic: "a.b" "a" false,
        a_literal_is_no_prefix: "a.b" "a.bc" false,
        upper_and_lower_case_differ: "a.b" "a.B" false,
        one_token_is_a_topic: "a" "a" true,
        a_star_is_one_token: "a.*" "a.b" true,
        a_star_is_not_two_tokens: "a.*" "a.b.c" false,
        a_star_is_not_no_token: "a.*" "a" false,
        a_star_in_the_middle_is_one_token: "a.*.c" "a.b.c" true,
        a_star_in_the_middle_is_not_two: "a.*.c" "a.b.b.c" false,
        what_follows_a_star_counts: "a.*.c" "a.b.d" false,
        a_star_may_come_first: "*.b" "a.b" true,
        what_follows_a_first_star_counts: "*.b" "a.c" false,
        a_star_alone_is_one_token: "*" "a" true,
        a_star_alone_is_not_two: "*" "a.b" false,
        two_stars_are_two_tokens: "*.*" "a.b" true,
        a_rest_is_one_token: "a.>" "a.b" true,
        a_rest_is_many_tokens: "a.>" "a.b.c.d" true,
        a_rest_is_not_no_token: "a.>" "a" false,
        a_rest_begins_as_it_says: "a.b.>" "a.c.d" false,
        a_rest_alone_is_one_token: ">" "a" true,
        a_rest_alone_is_everything: ">" "a.b.c" true,
        a_star_before_a_rest_is_one_token: "a.*.>" "a.b.c" true,
        a_star_and_a_rest_are_two_tokens: "a.*.>" "a.b" false,
        a_star_in_a_token_is_a_letter: "a.b*" "a.b*" true,
        a_star_in_a_token_is_no_wildcard: "a.b*" "a.bc" false,
        what_servers_take_for_wildcards_are_letters: "a.?[b]\\c" "a.?[b]\\c" true,
        a_question_mark_is_no_wildcard: "a.?" "a.b" false,
        brackets_are_no_wildcard: "a.[bc]" "a.b" false,
    }
}

/// Publishes the topic, then one that certainly matches. Both have the same first token and key, so they keep
/// their order. If the second message arrives first, the pattern did not match the topic.
async fn check_match(fixture: Fixture, pattern: &str, topic: &str, is_match: bool) {
    let mut subscription = fixture.subscribe(pattern).await;
    fixture.publish(topic, "under test").await;
    fixture.publish(&matching_topic(pattern, topic), "sentinel").await;

    if is_match {
        assert_eq!(next_payload(&mut subscription).await, "under test");
    }
    assert_eq!(next_payload(&mut subscription).await, "sentinel");
}

/// Returns a topic that matches `pattern`: it has the first token of `similar_topic`, and `x` for each later
/// wildcard.
fn matching_topic(pattern: &str, similar_topic: &str) -> String {
    let mut tokens: Vec<_> = similar_topic.split('.').take(1).collect();
    for token in pattern.split('.').skip(1) {
        let is_wildcard = matches!(token, "*" | ">");
        tokens.push(if is_wildcard { "x" } else { token });
    }
    tokens.join(".")
}
