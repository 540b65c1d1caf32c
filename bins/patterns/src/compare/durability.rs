//! What the writes of a row survive, and the persistence that puts a private Redis on equal terms with the
//! other rows. The settings of a server that the comparison has not started are only read.

use bench::{Durability, Survives};
use binkit::Runtime;

use super::{
    backend::Kind,
    pattern::Pattern,
    plan::Plan,
    servers::{Source, Storage},
};

/// The values of `--durability`.
const LEVELS: [(&str, Survives); 3] = [
    ("process-exit", Survives::ProcessExit),
    ("server-restart", Survives::ServerRestart),
    ("power-cut", Survives::PowerCut),
];

pub(super) fn parse(text: &str) -> Result<Survives, String> {
    let level = LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    let names = LEVELS.map(|(name, _)| name).join(", ");
    level
        .map(|(_, level)| *level)
        .ok_or(format!("write one of {names}"))
}

/// What the writes of a private Redis are made to survive. For a pattern that stores, the default is as much
/// as the most durable of the other backends, or else a power cut.
pub(super) fn of_private_redis(plan: &Plan, runtime: &Runtime) -> Survives {
    if let Some(level) = plan.durability {
        return level;
    }
    let has_private_redis = plan.cases.iter().any(|case| case.source.is_private());
    if !plan.pattern.stores || !has_private_redis {
        return Survives::ProcessExit;
    }

    let mut levels = Vec::new();
    for case in &plan.cases {
        if matches!(case.source, Source::Disk | Source::User(_) | Source::Script)
            && let Ok(storage) = case.source.start(Survives::Unknown)
        {
            levels.push(of_storage(plan.pattern, case.backend.kind, &storage, runtime).survives);
        }
    }

    let highest = levels.into_iter().max();
    highest
        .filter(|level| *level >= Survives::ProcessExit)
        .unwrap_or(Survives::PowerCut)
}

/// What the writes of `pattern` survive on this storage.
pub(super) fn of_storage(pattern: &Pattern, kind: Kind, storage: &Storage, runtime: &Runtime) -> Durability {
    let mut volatile = pattern.volatile.iter();
    if let Some(volatile) = volatile.find(|volatile| volatile.backends.contains(&kind)) {
        return Durability::new(volatile.survives, volatile.why);
    }

    match storage.config(kind) {
        Some(config) => binkit::servers::durability(runtime, &config),
        None if kind == Kind::Disk => binkit::folder::durability(&std::env::temp_dir()),
        None => Durability::new(Survives::Nothing, ""),
    }
}

/// A command may know that its writes are less durable than the settings of its storage allow.
pub(super) fn weaker(of_storage: Durability, reported: Option<&Durability>) -> Durability {
    match reported {
        Some(reported) if (Survives::Nothing..of_storage.survives).contains(&reported.survives) => {
            reported.clone()
        }
        _ => of_storage,
    }
}

/// The text of a cell.
pub(super) fn short_name(survives: Survives) -> &'static str {
    match survives {
        Survives::Nothing => "nothing",
        Survives::ProcessExit => "client exit",
        Survives::ServerRestart => "server restart",
        Survives::PowerCut => "power cut",
        _ => "unknown",
    }
}
