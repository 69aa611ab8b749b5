//! Tests of the lease rules as a whole, in a model of the cluster.

mod model;
