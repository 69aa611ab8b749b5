//! Flakes whose only content is JSON: the specs of their VMs by name, or the text of an evaluation error.
//!
//! The extra key `runner` of a spec selects a version of its closure. The version `broken` fails to build, and `bare`
//! cannot ask its guest to shut down.

use std::fs;

use async_trait::async_trait;
use blixard_core::ports::nix::{
    EvaluateError, Evaluated, FlakeEvaluator, LockedSource, ProgressSink, Selection,
};
use blixard_fakes::nix::{FakeFlake, FakeNix, FakeVm};
use blixard_model::{Sha256Hash, StorePath};
use serde_json::{Value, json};

/// Writes the files that `bin/nix` prints for the flake `./NAME`.
pub(crate) fn write(name: &str, content: &str) {
    let hash = Sha256Hash::of(content.as_bytes());
    let path = StorePath::of_source(hash).unwrap();
    let metadata = json!({
        "originalUrl": format!("path:/flakes/{name}"),
        "path": path.as_str(),
        "locked": { "narHash": hash.to_string() },
    });
    for dir in [name, "store"] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::write(format!("{name}/flake.nix"), "").unwrap();
    fs::write(format!("{name}/metadata"), metadata.to_string()).unwrap();
    fs::write(format!("store/{}", path.basename()), content).unwrap();
}

/// A source that a fetch has put into the store.
pub(super) fn commit(nix: &FakeNix, content: &str) -> LockedSource {
    let digest = u64::from_le_bytes(Sha256Hash::of(content.as_bytes()).0[..8].try_into().unwrap());
    let source = nix.add_flake(&format!("commit-{digest:x}"), FakeFlake::NoMicrovms);
    fs::create_dir_all("store").unwrap();
    fs::write(format!("store/{}", source.path.basename()), content).unwrap();
    source
}

pub(super) struct Evaluator(pub(super) FakeNix);

impl Evaluator {
    fn vm(&self, name: &str, keys: &Value) -> FakeVm {
        let mut spec = json!({
            "schema": 1,
            "resources": { "vcpus": 1, "memoryMib": 256 },
            "health": { "activeForMs": 0 },
        });
        if keys["kind"] == "task" {
            spec.as_object_mut().unwrap().remove("health");
        }
        spec.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        let runner = spec.as_object_mut().unwrap().remove("runner").unwrap_or(json!("1"));
        let mut vm = FakeVm::version(name, runner.as_str().unwrap(), spec);
        if runner != "bare" {
            vm.files.push("bin/microvm-shutdown".to_owned());
        }
        if runner == "broken" {
            self.0.fail_build(&vm.vm.drv, "builder failed with exit code 2", &["make: no rule"]);
        }
        vm
    }
}

#[async_trait]
impl FlakeEvaluator for Evaluator {
    async fn evaluate(
        &self,
        source: LockedSource,
        selection: Selection,
        progress: ProgressSink,
    ) -> Result<Evaluated, EvaluateError> {
        let content = fs::read(format!("store/{}", source.path.basename())).unwrap();
        let flake = match serde_json::from_slice(&content).unwrap() {
            Value::Object(vms) => {
                FakeFlake::Vms(vms.iter().map(|(name, keys)| self.vm(name, keys)).collect())
            }
            Value::String(message) => FakeFlake::Fails { message, position: None },
            _ => FakeFlake::NoMicrovms,
        };
        self.0.evaluate(self.0.add_flake(source.path.basename(), flake), selection, progress).await
    }

    fn input_paths(&self, source: &LockedSource) -> Vec<StorePath> {
        self.0.input_paths(source)
    }
}
