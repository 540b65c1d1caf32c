//! Chooses the requests that are timed until a target has handled them, be it at once or by a replay.

use bench::Rng;
use streams::inbox::Id;

/// Whether `request` is in a sample of one in `sample_every`.
///
/// The sender and the target decide this alike, so that other requests take no lock. It takes a hash, because
/// the key also decides which target a request goes to.
pub(crate) fn is_timed(request: Id, sample_every: u64) -> bool {
    Rng::new(request.publisher, request.sequence).below(sample_every) == 0
}

#[test]
fn each_target_has_its_share_of_the_sample() {
    // All keys are at about the same sequence number during an outage.
    for target in 0..4 {
        let requests = (target..6_400).step_by(4).map(|publisher| Id {
            publisher,
            sequence: 1,
        });
        let timed = requests.filter(|request| is_timed(*request, 16)).count();
        assert!((70..130).contains(&timed), "{timed} of 1,600");
    }
}
