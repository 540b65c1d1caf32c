//! Empty on purpose. The manifest explains this package.
