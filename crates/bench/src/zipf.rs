//! Random ranks, where rank r has a probability proportional to `1 / r^exponent`.

use crate::Rng;

/// Samples ranks exactly, in about 10 ns, by composition and rejection (L. Devroye, "Non-Uniform Random
/// Variate Generation", 1986, II.4).
///
/// Ranks are grouped so that the weight hardly decreases within a group. A group is drawn with a probability
/// proportional to its size times the weight of its first rank. A rank is then drawn uniformly from the
/// group, and accepted with the ratio of its weight to that of the first.
#[derive(Clone, Debug)]
pub(crate) struct Zipf {
    exponent: f64,
    groups: Vec<Group>,
}

#[derive(Clone, Copy, Debug)]
struct Group {
    /// The first rank of the group, counted from 1.
    first_rank: u64,
    size: u64,
    /// For the alias method (A. Walker, 1974; M. Vose, 1991): selects this group below the threshold, and
    /// otherwise `alias`.
    threshold: u64,
    alias: u32,
}

/// The size of a group is its first rank divided by this. A lower value causes more rejections.
const GROUP_SIZE_DIVISOR: u64 = 64;

impl Zipf {
    /// Creates a sampler for ranks from 1 to `count`, which must be at least 1.
    pub(crate) fn new(count: u64, exponent: f64) -> Self {
        let mut groups = Vec::new();
        let mut first_rank = 1;
        while first_rank <= count {
            let size = (first_rank / GROUP_SIZE_DIVISOR).clamp(1, count - first_rank + 1);
            groups.push(Group {
                first_rank,
                size,
                threshold: u64::MAX,
                alias: 0,
            });

            first_rank += size;
        }

        let weights = groups
            .iter()
            .map(|group| group.size as f64 * (group.first_rank as f64).powf(-exponent))
            .collect();

        for ((threshold, alias), group) in alias_table(weights).into_iter().zip(&mut groups) {
            group.threshold = threshold;
            group.alias = alias;
        }
        Self { exponent, groups }
    }

    /// Draws a rank, counted from 1.
    #[inline]
    pub(crate) fn sample(&self, rng: &mut Rng) -> u64 {
        loop {
            let group = self.draw_group(rng);

            if group.size == 1 {
                return group.first_rank;
            }

            let offset = rng.below(group.size);
            if self.accepts(offset as f64 / group.first_rank as f64, rng.unit()) {
                return group.first_rank + offset;
            }
        }
    }

    /// Draws a group by the alias method: picks one uniformly, and then takes either it or its alias.
    #[inline]
    fn draw_group(&self, rng: &mut Rng) -> &Group {
        // One random number serves twice: the high half of the product is an index, and the low half is
        // uniform.
        let product = u128::from(rng.next_u64()) * self.groups.len() as u128;
        let index = (product >> 64) as usize;
        let uniform = product as u64;

        let group = &self.groups[index];
        if uniform <= group.threshold {
            group
        } else {
            &self.groups[group.alias as usize]
        }
    }

    /// Whether to accept the rank `first_rank * (1 + relative_offset)` of a group. `uniform` is random, from
    /// 0 to 1.
    #[inline]
    fn accepts(&self, relative_offset: f64, uniform: f64) -> bool {
        // The weight is convex and thus above its tangent, so most ranks are accepted without computing a
        // power.
        let tangent = 1.0 - self.exponent * relative_offset;
        uniform <= tangent || uniform <= (1.0 + relative_offset).powf(-self.exponent)
    }
}

/// The table for the alias method. Each entry has the share that it keeps for itself, scaled to 2^64, and the
/// entry that receives the rest.
fn alias_table(weights: Vec<f64>) -> Vec<(u64, u32)> {
    let mean = weights.iter().sum::<f64>() / weights.len() as f64;
    let mut shares: Vec<f64> = weights.into_iter().map(|weight| weight / mean).collect();
    // An entry that is never filled up keeps everything, and is its own alias.
    let mut table: Vec<(u64, u32)> = (0..shares.len() as u32).map(|index| (u64::MAX, index)).collect();

    let (mut underfull, mut overfull): (Vec<usize>, Vec<usize>) =
        (0..shares.len()).partition(|index| shares[*index] < 1.0);
    // Every entry can hold a share of 1. One with less is filled up from one with more, which becomes its
    // alias.
    while let (Some(small), Some(large)) = (underfull.pop(), overfull.last().copied()) {
        let threshold = (shares[small] * 2_f64.powi(64)) as u64;
        table[small] = (threshold, large as u32);

        shares[large] -= 1.0 - shares[small];
        if shares[large] < 1.0 {
            overfull.pop();
            underfull.push(large);
        }
    }

    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_exact_probabilities() {
        for exponent in [0.0, 0.5, 0.99, 1.0, 2.5, 10.0] {
            const COUNT: u64 = 5_000;
            const DRAWS: u64 = 2_000_000;

            let zipf = Zipf::new(COUNT, exponent);
            let mut counts = vec![0_u64; COUNT as usize];
            for draw in 0..DRAWS {
                counts[zipf.sample(&mut Rng::new(3, draw)) as usize - 1] += 1;
            }

            let sum: f64 = (1..=COUNT).map(|rank| (rank as f64).powf(-exponent)).sum();
            // Pearson's test over ranges of ranks that expect at least 50 draws each.
            let mut squares = 0.0;
            let mut cells = 0.0;
            let mut expected = 0.0;

            let mut seen = 0.0;
            for rank in 1..=COUNT {
                expected += DRAWS as f64 * (rank as f64).powf(-exponent) / sum;
                seen += counts[rank as usize - 1] as f64;

                if expected >= 50.0 {
                    squares += (seen - expected) * (seen - expected) / expected;
                    cells += 1.0;
                    expected = 0.0;
                    seen = 0.0;
                }
            }

            // The statistic has a chi-squared distribution, with a mean of about `cells` and a variance of
            // twice that. `deviation` is its distance from the mean in standard deviations.
            let deviation = (squares - cells) / f64::sqrt(2.0 * cells);
            assert!(deviation < 4.0, "exponent {exponent}: {deviation} deviations off");
        }
    }

    #[test]
    fn a_single_rank_is_always_drawn() {
        assert_eq!(Zipf::new(1, 0.99).sample(&mut Rng::new(1, 1)), 1);
    }
}
