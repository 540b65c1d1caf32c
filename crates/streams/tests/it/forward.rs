//! The macro `forward!`, for the wrappers with which tests inject faults into a stream.

/// Writes the listed methods of `Stream` or `Member`, each of which calls the same method of a part of `self`.
///
/// In `forward! { [inner] name, health }`, the method `name` calls `self.inner.name()`.
macro_rules! forward {
    ($inner:tt $($method:ident),+ $(,)?) => {
        $(forward! { @$method $inner })+
    };

    // The methods of `Stream`.
    (@capability [$($inner:tt)+]) => {
        fn capability(&self) -> streams::backend::Capability {
            self.$($inner)+.capability()
        }
    };
    (@name [$($inner:tt)+]) => {
        fn name(&self) -> &str {
            self.$($inner)+.name()
        }
    };
    (@append [$($inner:tt)+]) => {
        async fn append(&self, records: Vec<streams::Record>) -> streams::Outcomes<streams::EntryId> {
            self.$($inner)+.append(records).await
        }
    };
    (@dead_letters [$($inner:tt)+]) => {
        fn dead_letters(&self) -> streams::backend::DeadLetterOpener {
            self.$($inner)+.dead_letters()
        }
    };
    (@join [$($inner:tt)+]) => {
        async fn join(
            &self,
            group: &str,
            lease: std::time::Duration,
        ) -> streams::Result<Box<dyn streams::backend::Member>> {
            self.$($inner)+.join(group, lease).await
        }
    };
    (@create_group_at_end [$($inner:tt)+]) => {
        async fn create_group_at_end(&self, group: &str) -> streams::Result<()> {
            self.$($inner)+.create_group_at_end(group).await
        }
    };
    (@waiting [$($inner:tt)+]) => {
        async fn waiting(&self, group: &str) -> streams::Result<u64> {
            self.$($inner)+.waiting(group).await
        }
    };
    (@waiting_records [$($inner:tt)+]) => {
        async fn waiting_records(
            &self,
            group: &str,
            limit: usize,
        ) -> streams::Result<streams::WaitingRecords> {
            self.$($inner)+.waiting_records(group, limit).await
        }
    };
    (@oldest_records [$($inner:tt)+]) => {
        async fn oldest_records(&self, limit: usize) -> streams::Result<streams::WaitingRecords> {
            self.$($inner)+.oldest_records(limit).await
        }
    };
    (@wait_for_transactions [$($inner:tt)+]) => {
        async fn wait_for_transactions(&self) -> streams::Result<()> {
            self.$($inner)+.wait_for_transactions().await
        }
    };
    (@groups [$($inner:tt)+]) => {
        async fn groups(&self) -> streams::Result<Vec<streams::Group>> {
            self.$($inner)+.groups().await
        }
    };
    (@remove_group [$($inner:tt)+]) => {
        async fn remove_group(&self, name: &str) -> streams::Result<bool> {
            self.$($inner)+.remove_group(name).await
        }
    };
    (@blocked_keys [$($inner:tt)+]) => {
        async fn blocked_keys(&self, group: &str, limit: usize) -> streams::Result<Vec<streams::BlockedKey>> {
            self.$($inner)+.blocked_keys(group, limit).await
        }
    };
    (@health [$($inner:tt)+]) => {
        async fn health(&self) -> streams::Result<()> {
            self.$($inner)+.health().await
        }
    };
    (@close [$($inner:tt)+]) => {
        async fn close(&self) -> streams::Result<()> {
            self.$($inner)+.close().await
        }
    };

    // The methods of `Member`.
    (@wait [$($inner:tt)+]) => {
        fn wait(&mut self) -> streams::backend::BoxFuture<'_, ()> {
            self.$($inner)+.wait()
        }
    };
    (@leave [$($inner:tt)+]) => {
        fn leave(&mut self) -> streams::backend::BoxFuture<'_, streams::Result<()>> {
            self.$($inner)+.leave()
        }
    };
    (@save_attempts [$($inner:tt)+]) => {
        fn save_attempts(&mut self, attempts: &[(streams::EntryId, streams::backend::Attempts)]) {
            self.$($inner)+.save_attempts(attempts);
        }
    };
    (@attempts [$($inner:tt)+]) => {
        fn attempts(&self, id: streams::EntryId) -> Option<streams::backend::Attempts> {
            self.$($inner)+.attempts(id)
        }
    };
    (@set_ack_timeout [$($inner:tt)+]) => {
        fn set_ack_timeout(&mut self, timeout: std::time::Duration) {
            self.$($inner)+.set_ack_timeout(timeout);
        }
    };
    (@set_idle_poll_interval [$($inner:tt)+]) => {
        fn set_idle_poll_interval(&mut self, interval: std::time::Duration) {
            self.$($inner)+.set_idle_poll_interval(interval);
        }
    };
    (@now [$($inner:tt)+]) => {
        fn now(&self) -> streams::Time {
            self.$($inner)+.now()
        }
    };
    (@take_cleanup_error [$($inner:tt)+]) => {
        fn take_cleanup_error(&mut self) -> Option<streams::Error> {
            self.$($inner)+.take_cleanup_error()
        }
    };
    (@fetch_error [$($inner:tt)+]) => {
        fn fetch_error(&self) -> Option<streams::Error> {
            self.$($inner)+.fetch_error()
        }
    };
    (@has_unstored_attempts [$($inner:tt)+]) => {
        fn has_unstored_attempts(&self) -> bool {
            self.$($inner)+.has_unstored_attempts()
        }
    };
    (@expiring [$($inner:tt)+]) => {
        fn expiring(&mut self) -> Option<streams::backend::Expiring> {
            self.$($inner)+.expiring()
        }
    };
    (@rereader [$($inner:tt)+]) => {
        fn rereader(&self) -> &dyn streams::backend::Reread {
            self.$($inner)+.rereader()
        }
    };
    (@watchlist [$($inner:tt)+]) => {
        fn watchlist(&self) -> &streams::backend::Watchlist {
            self.$($inner)+.watchlist()
        }
    };
}
