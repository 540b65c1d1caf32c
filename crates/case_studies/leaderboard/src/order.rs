//! An ordered list that finds and changes places among millions of keys.

/// Keys in order, in short pieces: a change moves only the keys of one piece.
#[derive(Clone, Debug)]
pub(super) struct Order<K> {
    /// None is empty.
    pieces: Vec<Vec<K>>,
}

/// The length of a new piece. Pieces grow to twice this length.
const PIECE: usize = 256;

/// The place of a key is given by a function that tells which keys are ahead of it.
impl<K: Copy> Order<K> {
    /// `keys` are in order.
    pub(super) fn new(keys: &[K]) -> Self {
        Self {
            pieces: keys.chunks(PIECE).map(<[K]>::to_vec).collect(),
        }
    }

    /// The number of keys ahead.
    pub(super) fn count(&self, is_ahead: impl Fn(&K) -> bool) -> usize {
        let (piece, place) = self.find(is_ahead);
        self.pieces[..piece].iter().map(Vec::len).sum::<usize>() + place
    }

    /// The keys from a place on, which counts from 0.
    pub(super) fn from(&self, mut place: usize) -> impl Iterator<Item = K> {
        let mut first = 0;
        while let Some(piece) = self.pieces.get(first).filter(|piece| piece.len() <= place) {
            place -= piece.len();
            first += 1;
        }
        self.pieces[first..].iter().flatten().skip(place).copied()
    }

    pub(super) fn insert(&mut self, key: K, is_ahead: impl Fn(&K) -> bool) {
        let (mut at, mut place) = self.find(is_ahead);
        if at == self.pieces.len() {
            match self.pieces.last() {
                None => self.pieces.push(Vec::with_capacity(PIECE)),
                Some(last) => (at, place) = (at - 1, last.len()),
            }
        }

        let piece = &mut self.pieces[at];
        piece.insert(place, key);

        if piece.len() > 2 * PIECE {
            let rest = piece.split_off(PIECE);
            self.pieces.insert(at + 1, rest);
        }
    }

    /// Removes the first key that is not ahead.
    pub(super) fn remove(&mut self, is_ahead: impl Fn(&K) -> bool) {
        let (at, place) = self.find(is_ahead);
        let Some(piece) = self.pieces.get_mut(at) else {
            return;
        };

        piece.remove(place);
        if piece.is_empty() {
            self.pieces.remove(at);
        }
    }

    /// The piece of the first key that is not ahead, and its place there.
    fn find(&self, is_ahead: impl Fn(&K) -> bool) -> (usize, usize) {
        let at = self
            .pieces
            .partition_point(|piece| piece.last().is_some_and(&is_ahead));

        (
            at,
            self.pieces
                .get(at)
                .map_or(0, |piece| piece.partition_point(is_ahead)),
        )
    }
}

impl<K> Default for Order<K> {
    fn default() -> Self {
        Self { pieces: Vec::new() }
    }
}
