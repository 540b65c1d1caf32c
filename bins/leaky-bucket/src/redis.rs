//! The permits that consumers share through Redis.

use backends::Redis;
use binkit::Target;
use streams::redis::RedisPermits;

pub(crate) fn permits(target: &Target, redis: &Redis) -> streams::Result<RedisPermits> {
    RedisPermits::new(redis.clone(), target.name())
}
