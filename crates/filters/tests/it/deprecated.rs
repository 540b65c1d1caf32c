//! The names of release 0.1.0 keep working.
#![expect(deprecated, reason = "the old names are the subject")]

use filters::{Announced, Answer, AnyFilter, Counting, Filter, Kind, Local, Plan, Unsettled, Visit};

struct KindOf;

impl Visit for KindOf {
    type Output = Kind;

    fn visit<F: Filter>(self, filter: F) -> Kind {
        filter.kind()
    }
}

#[test]
fn old_names_lead_to_the_new_ones() {
    let _: fn(Box<dyn Unsettled>) -> Announced = Announced::new;
    assert_eq!(Answer::may_be(true), Answer::Maybe);

    let counting = Counting::new(Plan::for_rate(10, 0.01).unwrap()).unwrap();
    assert_eq!(counting.stuck(), 0);
    assert_eq!(AnyFilter::Counting(counting).visit(KindOf), Kind::Counting);

    let old = Local::builder().folder("filter").unsettled(7);
    let new = Local::builder().directory("filter").max_unsettled(7);
    assert_eq!(format!("{old:?}"), format!("{new:?}"));

    #[cfg(feature = "redis")]
    assert_eq!(
        format!("{:?}", filters::HostedBloom::builder().unsettled(7)),
        format!("{:?}", filters::HostedBloom::builder().max_unsettled(7))
    );
}
