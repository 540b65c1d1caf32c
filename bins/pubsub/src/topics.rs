//! The topics of a run, and the patterns that match them. The matcher is independent of the one of the bus,
//! which it checks.
//!
//! Both consist of tokens separated by dots. In a pattern, `*` matches one token, and a final `>` one or
//! more.

use std::{collections::HashSet, fmt, str::FromStr};

use bench::Rng;
use pubsub::{Pattern, Topic};

/// The patterns of subscribers, or their number.
#[derive(Clone, Debug)]
pub(crate) enum Patterns {
    Count(usize),
    List(Vec<Pattern>),
}

/// The limit for generated patterns. The checks keep counters for each subscription and topic.
const MAX_PATTERNS: u64 = 10_000;

impl FromStr for Patterns {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(count) = bench::__private::format::parse_count(text) {
            if !(1..=MAX_PATTERNS).contains(&count) {
                return Err(format!("{count} patterns: use 1 to {MAX_PATTERNS}"));
            }
            return Ok(Self::Count(count as usize));
        }

        let mut patterns = Vec::new();
        for part in text.split(',') {
            let pattern = Pattern::parse(part).map_err(|error| error.to_string())?;
            if !patterns.contains(&pattern) {
                patterns.push(pattern);
            }
        }

        Ok(Self::List(patterns))
    }
}

impl Patterns {
    /// The patterns. Generated ones come in threes: `service-0.*`, `service-0.>` and `service-0.created`,
    /// then the same for `service-1`, and so on.
    pub(crate) fn list(&self) -> Vec<Pattern> {
        let pattern = |index: usize| {
            let last_token = ["*", ">", "created"][index % 3];
            Pattern::parse(&format!("service-{}.{last_token}", index / 3))
                .unwrap_or_else(|error| unreachable!("{error}"))
        };

        match self {
            Self::Count(count) => (0..*count).map(pattern).collect(),
            Self::List(patterns) => patterns.clone(),
        }
    }
}

impl fmt::Display for Patterns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::List(patterns) => {
                f.write_str(&patterns.iter().map(Pattern::as_str).collect::<Vec<_>>().join(","))
            }
        }
    }
}

/// The topics of a run, and which patterns match them.
#[derive(Debug)]
pub(crate) struct Topics {
    pub(crate) names: Vec<Topic>,
    pub(crate) patterns: Vec<Pattern>,
    /// Whether a pattern matches a topic, at the index `pattern * names.len() + topic`.
    match_table: Vec<bool>,
}

impl Topics {
    /// Generates a matching topic for each pattern in turn: `count` in all, but at least one per pattern.
    /// Duplicates are dropped, so there may be fewer.
    pub(crate) fn new(patterns: Vec<Pattern>, count: usize, seed: u64) -> Self {
        let mut names = Vec::new();
        let mut unique = HashSet::new();
        for index in 0..count.max(patterns.len()) {
            let mut rng = Rng::new(seed, index as u64);
            let name = generate_topic(&patterns[index % patterns.len()], count, &mut rng);

            // A topic can be longer than its pattern, and then too long.
            if let Ok(topic) = Topic::parse(&name)
                && unique.insert(name)
            {
                names.push(topic);
            }
        }

        let mut match_table = Vec::new();
        for pattern in &patterns {
            let pattern = tokens(pattern.as_str());
            for topic in &names {
                match_table.push(is_match(&pattern, &tokens(topic.as_str())));
            }
        }

        Self {
            names,
            patterns,
            match_table,
        }
    }

    /// The number of subscriptions that match a message on average, if they take the patterns in turn.
    pub(crate) fn mean_matches(&self, subscriptions: usize) -> f64 {
        let topic_count = self.names.len();

        let mut matches = 0;
        for subscription in 0..subscriptions {
            let pattern = subscription % self.patterns.len();
            matches += (0..topic_count)
                .filter(|topic| self.is_match(pattern, *topic))
                .count();
        }

        matches as f64 / topic_count as f64
    }

    pub(crate) fn is_match(&self, pattern: usize, topic: usize) -> bool {
        self.match_table[pattern * self.names.len() + topic]
    }
}

const WORDS: [&str; 8] = [
    "created",
    "paid",
    "packed",
    "shipped",
    "delivered",
    "returned",
    "refunded",
    "closed",
];
const REGIONS: [&str; 4] = ["eu", "us", "asia", "africa"];

/// Generates a topic that matches `pattern`, out of about `variants` different ones.
fn generate_topic(pattern: &Pattern, variants: usize, rng: &mut Rng) -> String {
    let mut topic = Vec::new();
    for token in tokens(pattern.as_str()) {
        match token {
            "*" => topic.push(random_word(variants, rng)),
            ">" => {
                let word = random_word(variants, rng);
                // `>` should also match two tokens, so some topics get a region before the word. The index
                // ranges over twice the number of regions, and only the lower half selects one. It comes from
                // the length of the word, so the same word always gives the same topic.
                let region_index = word.len() % (2 * REGIONS.len());
                if let Some(region) = REGIONS.get(region_index) {
                    topic.push((*region).to_owned());
                }
                topic.push(word);
            }
            literal => topic.push(literal.to_owned()),
        }
    }

    topic.join(".")
}

/// One of `WORDS` or, if more `variants` are needed, a word like `event-12`.
fn random_word(variants: usize, rng: &mut Rng) -> String {
    let index = rng.below(variants.max(WORDS.len()) as u64) as usize;
    match WORDS.get(index) {
        Some(word) => (*word).to_owned(),
        None => format!("event-{index}"),
    }
}

fn tokens(text: &str) -> Vec<&str> {
    text.split('.').collect()
}

fn is_match(pattern: &[&str], topic: &[&str]) -> bool {
    match (pattern, topic) {
        ([], []) | ([">"], [_, ..]) => true,
        ([wanted, pattern @ ..], [token, topic @ ..]) => {
            (*wanted == "*" || wanted == token) && is_match(pattern, topic)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_only_their_topics() {
        let is_match = |pattern, topic| is_match(&tokens(pattern), &tokens(topic));

        for (pattern, yes, no) in [
            ("a", "a", "a.b"),
            ("a.*", "a.b", "a"),
            ("a.*", "a.c", "a.b.c"),
            ("a.>", "a.b.c", "a"),
            ("*.b", "a.b", "a.c"),
            (">", "a", "other.pattern"),
        ] {
            assert!(is_match(pattern, yes), "{pattern} {yes}");
            // `>` matches every topic, so it has no counterexample.
            assert!(pattern == ">" || !is_match(pattern, no), "{pattern} {no}");
        }
    }

    #[test]
    fn every_pattern_has_a_topic() {
        for text in ["a.*,a.>,a.b", "100", ">", "*.*.x,y"] {
            let patterns = text.parse::<Patterns>().unwrap().list();
            let topics = Topics::new(patterns, 32, 1);
            let has_one = |pattern| (0..topics.names.len()).any(|topic| topics.is_match(pattern, topic));
            assert!((0..topics.patterns.len()).all(has_one), "{text}: {topics:?}");
        }
    }
}
