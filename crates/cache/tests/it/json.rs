//! Keys and values as JSON: equal keys, and the entries of other releases.

use std::{
    collections::BTreeMap,
    fmt,
    hash::{Hash, Hasher},
};

use cache::{Codec, Json, JsonKey, Key};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, MapAccess, Visitor},
};

/// A map that keeps the order of its members, like that of `serde_json` with the feature `preserve_order`.
#[derive(Clone, Debug)]
struct Members<const ORDER_COUNTS: bool>(Vec<(String, u128)>);

impl<const ORDER_COUNTS: bool> Members<ORDER_COUNTS> {
    fn new(members: [(&str, u128); 2]) -> Self {
        Self(members.map(|(name, value)| (name.to_owned(), value)).into())
    }
}

impl<const ORDER_COUNTS: bool> PartialEq for Members<ORDER_COUNTS> {
    fn eq(&self, other: &Self) -> bool {
        let sorted = |members: &Self| members.0.iter().cloned().collect::<BTreeMap<_, _>>();
        self.0 == other.0 || (!ORDER_COUNTS && sorted(self) == sorted(other))
    }
}

impl<const ORDER_COUNTS: bool> Hash for Members<ORDER_COUNTS> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.len().hash(state);
    }
}

impl<const ORDER_COUNTS: bool> Serialize for Members<ORDER_COUNTS> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().cloned())
    }
}

impl<'de, const ORDER_COUNTS: bool> Deserialize<'de> for Members<ORDER_COUNTS> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de, const ORDER_COUNTS: bool> Visitor<'de> for Members<ORDER_COUNTS> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Serialize, Deserialize)]
struct Search<T> {
    text: String,
    filters: Vec<T>,
}

fn search_key<T>(filter: T) -> String
where
    T: Serialize + DeserializeOwned + Hash + PartialEq + Clone + fmt::Debug + Send + Sync + 'static,
{
    let search = Search {
        text: "tea".to_owned(),
        filters: vec![filter],
    };

    let mut bytes = Vec::new();
    JsonKey::new(search).unwrap().encode(&mut bytes);
    String::from_utf8(bytes).unwrap()
}

#[test]
fn equal_maps_are_the_same_key() {
    let [first, second] =
        [[("a", u128::MAX), ("b", 2)], [("b", 2), ("a", u128::MAX)]].map(Members::<false>::new);
    assert_eq!(search_key(first), search_key(second));
}

/// Other releases invalidate these keys.
#[test]
fn structs_and_maps_with_an_order_of_their_own_keep_their_keys() {
    for (key, filter) in [
        (search_key(7), "7"),
        (search_key(BTreeMap::from([(2, 0), (10, 0)])), r#"{"2":0,"10":0}"#),
        (
            search_key(Members::<true>::new([("b", 2), ("a", 1)])),
            r#"{"b":2,"a":1}"#,
        ),
    ] {
        assert_eq!(key, format!(r#"{{"text":"tea","filters":[{filter}]}}"#));
    }
}

/// A struct in four releases.
#[derive(Default, Serialize, Deserialize)]
struct First {
    age: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct WithOption {
    age: u32,
    ban: Option<u32>,
}

#[derive(Default, Serialize, Deserialize)]
struct Skipping {
    age: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    ban: Option<u32>,
}

#[derive(Default, Serialize, Deserialize)]
struct SkippingMore {
    age: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    ban: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Couple<A, B> {
    left: A,
    right: B,
}

fn payload<W: Serialize + DeserializeOwned>(written: &W) -> Vec<u8> {
    let mut bytes = Vec::new();
    Json::new().encode(written, &mut bytes).unwrap();
    bytes
}

/// Returns whether a program with the type `R` uses the entry, with or without a name for its codec.
fn is_hit<R: Serialize + DeserializeOwned>(written: &(impl Serialize + DeserializeOwned)) -> bool {
    let [by_type, by_name] = [Json::new(), Json::named("account", 1)]
        .map(|codec| Codec::<R>::decode(&codec, payload(written).into()).is_some());
    assert_eq!(by_type, by_name);
    by_type
}

#[test]
fn an_entry_from_before_an_optional_field_is_a_miss() {
    assert!(!is_hit::<WithOption>(&First::default()));
    assert!(!is_hit::<Skipping>(&First::default()));
    assert!(!is_hit::<SkippingMore>(&Skipping::default()));

    assert!(!is_hit::<Option<Vec<Skipping>>>(&Some(vec![First::default()])));
    assert!(!is_hit::<BTreeMap<u8, Skipping>>(&BTreeMap::from([(
        1,
        First::default()
    )])));
    assert!(!is_hit::<Result<Skipping, ()>>(&Ok::<_, ()>(First::default())));

    // Another struct has had a field of that name all along.
    assert!(!is_hit::<Couple<Skipping, Skipping>>(
        &Couple::<Skipping, First>::default()
    ));
    assert!(!is_hit::<(Skipping, Skipping)>(&<(Skipping, First)>::default()));
}

#[test]
fn an_entry_of_the_same_or_a_later_release_is_a_hit() {
    let banned = || Skipping { age: 7, ban: Some(1) };
    assert!(is_hit::<Vec<Skipping>>(&vec![banned(), Skipping::default()]));
    assert!(is_hit::<Couple<Skipping, SkippingMore>>(&Couple::<
        Skipping,
        SkippingMore,
    >::default()));

    assert!(is_hit::<First>(&SkippingMore::default()));
    assert!(is_hit::<Skipping>(&SkippingMore::default()));
}

#[test]
fn a_field_that_is_omitted_only_after_reading_is_a_hit() {
    #[derive(Serialize, Deserialize)]
    struct Greeted {
        #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
        greeting: Option<String>,
    }

    let greeting = Some("hello".to_owned());
    assert!(is_hit::<Greeted>(&Greeted { greeting }));
}

#[test]
fn an_entry_stays_plain_json() {
    assert_eq!(payload(&WithOption::default()), br#"{"age":0,"ban":null}"#);
    assert_eq!(payload(&Skipping::default()).trim_ascii_end(), br#"{"age":0}"#);
}
