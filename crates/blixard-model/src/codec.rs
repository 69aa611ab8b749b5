//! The encodings that released programs store and exchange. They must never change.

pub mod exit;
