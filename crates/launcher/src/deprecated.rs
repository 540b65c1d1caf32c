//! Names of version 0.1.0 that have been replaced.

use std::io;

use crate::{RedisServer, Reply};

impl RedisServer {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `command`")]
    pub fn ask(&self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.command(words)
    }
}

#[test]
#[expect(deprecated, reason = "the old name is what is tested")]
fn the_old_name_compiles() {
    let _ = |server: &RedisServer| server.ask(&["PING"]);
}
