//! What the binaries of this workspace need beyond the public API. It may change in any release.

pub mod compare {
    pub use crate::compare::*;
}

pub mod format {
    pub use crate::format::*;
}

pub mod hgrm {
    pub use crate::hgrm::*;
}

pub mod html {
    pub use crate::html::{
        line_plot::{Line, LinePlot},
        other_pages::{page, table},
        scale::Axis,
        text::escape,
    };
}

pub mod resp {
    pub use crate::resp::*;
}

pub mod significance {
    pub use crate::significance::*;
}
