//! `[sources]`, `[evaluation]` and `[builder]`: resource limits for sources, evaluations and builds.

use std::path::PathBuf;

use blixard_nix::{BuildLimits, EvaluationLimits, SourceLimits};
use serde::Deserialize;

use super::{InvalidKey, ensure, ensure_absolute, invalid};

/// The lowest allowed memory limit for a flake evaluation. Nix needs this much to start.
const MEMORY_MIN_MIB: u64 = 128;

const JOBS_MAX: usize = 256;

/// Upper bound for settings in MiB. It keeps the conversion to bytes from overflowing.
const MIB_MAX: u64 = 1 << 40;

/// `[sources]`: limits for a flake's sources.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Sources {
    /// Maximum size in MiB of one flake source that a client uploads.
    pub(crate) upload_max_mib: u64,
    /// Time to fetch the inputs of one flake, in seconds.
    pub(crate) fetch_time_limit_s: u64,
    /// Absolute path of a `nix.conf` file with extra settings for fetching flake inputs.
    pub(crate) nix_conf_file: Option<PathBuf>,
}

/// `[evaluation]`: limits for one flake evaluation.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Evaluation {
    /// Maximum number of concurrent Nix processes.
    pub(crate) jobs: Option<usize>,
    pub(crate) time_limit_s: u64,
    pub(crate) memory_max_mib: u64,
    /// Maximum size of a flake evaluation's result and messages, in MiB.
    pub(crate) output_max_mib: u64,
    /// Maximum size of the builder's own evaluation cache, in MiB. 0 turns it off.
    pub(crate) cache_max_mib: u64,
    /// The system user that evaluates flakes and requests builds. By default each run gets a temporary user from
    /// systemd (`DynamicUser=`).
    pub(crate) user: Option<String>,
    /// Whether a flake evaluation may build a derivation and read its output (import from derivation).
    pub(crate) allow_import_from_derivation: bool,
    /// Whether a flake evaluation has network access, for builtin fetchers such as `builtins.fetchGit`.
    pub(crate) allow_network: bool,
    /// Nix code that changes each VM before it is validated.
    pub(crate) adapter: Option<String>,
}

/// `[builder]`: limits for builds.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Builder {
    /// Build timeout per derivation, in seconds. 0 disables it.
    pub(crate) timeout_s: u64,
    /// Seconds after which a build that prints no output is aborted. 0 disables this timeout.
    pub(crate) max_silent_s: u64,
    /// Maximum total size of one deployment's build logs.
    pub(crate) log_max_mib: u64,
    /// Maximum number of concurrent builds.
    pub(crate) max_jobs: Option<u64>,
    /// Number of CPU cores that the build of one derivation may use.
    pub(crate) cores: Option<u64>,
}

impl Default for Sources {
    fn default() -> Self {
        Self { upload_max_mib: 4096, fetch_time_limit_s: 900, nix_conf_file: None }
    }
}

impl Default for Evaluation {
    fn default() -> Self {
        Self {
            jobs: None,
            time_limit_s: 300,
            memory_max_mib: 4096,
            output_max_mib: 16,
            cache_max_mib: 64,
            user: None,
            allow_import_from_derivation: true,
            allow_network: false,
            adapter: None,
        }
    }
}

impl Default for Builder {
    fn default() -> Self {
        Self { timeout_s: 14_400, max_silent_s: 3_600, log_max_mib: 128, max_jobs: None, cores: None }
    }
}

impl Sources {
    pub(crate) fn limits(&self) -> SourceLimits {
        SourceLimits { upload_max: self.upload_max_mib << 20, fetch_s: self.fetch_time_limit_s }
    }

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        at_least("sources.upload_max_mib", self.upload_max_mib, 1)?;
        at_least("sources.fetch_time_limit_s", self.fetch_time_limit_s, 1)?;
        ensure_absolute("sources.nix_conf_file", self.nix_conf_file.as_deref())?;
        fits_in_bytes("sources.upload_max_mib", self.upload_max_mib)
    }
}

impl Evaluation {
    pub(crate) fn limits(&self) -> EvaluationLimits {
        EvaluationLimits {
            jobs: self.jobs,
            time_s: self.time_limit_s,
            memory_max: self.memory_max_mib << 20,
            output_max: self.output_max_mib << 20,
            allow_import_from_derivation: self.allow_import_from_derivation,
            allow_network: self.allow_network,
            adapter: self.adapter.clone(),
        }
    }

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        if self.jobs.is_some_and(|jobs| !(1..=JOBS_MAX).contains(&jobs)) {
            let reason =
                format!("must be between 1 and {JOBS_MAX}; omit it to choose by cores and available memory");
            return invalid("evaluation.jobs", reason);
        }
        at_least("evaluation.time_limit_s", self.time_limit_s, 1)?;
        at_least("evaluation.memory_max_mib", self.memory_max_mib, MEMORY_MIN_MIB)?;
        at_least("evaluation.output_max_mib", self.output_max_mib, 1)?;
        fits_in_bytes("evaluation.cache_max_mib", self.cache_max_mib)?;
        if self.user.as_deref() == Some("root") {
            let reason = "must be an unprivileged user, because it evaluates untrusted code";
            return invalid("evaluation.user", reason);
        }
        fits_in_bytes("evaluation.memory_max_mib", self.memory_max_mib)?;
        fits_in_bytes("evaluation.output_max_mib", self.output_max_mib)
    }
}

impl Builder {
    pub(crate) fn limits(&self) -> BuildLimits {
        BuildLimits {
            timeout_s: self.timeout_s,
            max_silent_s: self.max_silent_s,
            log_max: self.log_max_mib << 20,
            max_jobs: self.max_jobs,
            cores: self.cores,
        }
    }

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        at_least("builder.log_max_mib", self.log_max_mib, 1)?;
        if self.max_jobs == Some(0) {
            return invalid("builder.max_jobs", "must be at least 1; omit it to use nix-daemon's setting");
        }
        fits_in_bytes("builder.log_max_mib", self.log_max_mib)
    }
}

fn at_least(key: &'static str, value: u64, least: u64) -> Result<(), InvalidKey> {
    ensure(value >= least, key, format!("must be at least {least}"))
}

fn fits_in_bytes(key: &'static str, mib: u64) -> Result<(), InvalidKey> {
    ensure(mib <= MIB_MAX, key, format!("must be at most {MIB_MAX}"))
}
