//! Checks the options of `modules/guest` against the JSON schema of the Rust types, in both directions, and parses the
//! specs that the module generates. The snapshots are the module's output. `cargo xtask nix` checks that they are
//! current.

#[cfg(test)]
mod guest_options {
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use blixard_model::Definition;
    use blixard_model::definition::Unit;
    use serde_json::{Map, Value, json};

    /// Spec keys that are derived from the runner, and so are not options.
    const DERIVED: [&str; 13] = [
        "schema",
        "notify",
        "canShutdown",
        "interfaces[].multiQueue",
        "interfaces[].macvtap",
        "interfaces[].macvtap.link",
        "interfaces[].macvtap.mode",
        "network.multiQueue",
        "shares[].socket",
        "agent.transport",
        "agent.socket",
        "identity.hostName",
        "identity.machineId",
    ];

    /// The spec keys that may be null while their options are a group. `enable = false` or `mode = null` stands for
    /// null.
    const ENABLED_BY_OPTION: [&str; 3] = ["agent", "identity", "network"];

    /// Options that are shorthands for others, or that have no spec key.
    const OF_THE_MODULE: [&str; 57] = [
        "agent.enable",
        "agent.package",
        "identity.enable",
        "memory",
        "memory/0",
        "memory/1",
        "vcpus",
        "task",
        "reportExitStatus",
        "shareHostStore",
        "splitStore",
        "returnMemory",
        "state",
        "state/0",
        "state/1",
        "state/2",
        "stateLabels",
        "stateLabels.*",
        "detectedState",
        "hasAutomaticVolume",
        "persistent",
        "persistent[]",
        "disposable",
        "disposable[]",
        "volumesWithFixedOwners",
        "volumesWithFixedOwners[]",
        "secretFiles",
        "secretFiles.*",
        "secretFiles.*.owner",
        "secretFiles.*.group",
        "secretFiles.*.mode",
        "secretFiles.*.path",
        "secretFiles.*.generate",
        "spec",
        "spec.*",
        "runner",
        "network.vhost",
        "volumes[].direct",
        "mountPoints",
        "mountPoints.*",
        "stateShares",
        "stateShares[]",
        "adopted",
        "adoptedIndexes",
        "unstartedServices",
        "unstartedServices[]",
        "identity.comesLast",
        "agent.addsVsock",
        "drives",
        "drives.files",
        "drives.isSupported",
        "drives.haveRoom",
        "drives.arguments",
        "network.hasEgress",
        "network.taps",
        "network.taps.*",
        "network.lanSetup",
    ];

    fn snapshots() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../checks/offline/snapshots")
    }

    fn read(name: &str) -> Value {
        let file = snapshots().join(name);
        let text =
            std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        serde_json::from_str(&text).unwrap()
    }

    /// Each value of a spec by its path, with its type, limits, enum values and default. In a path, `[]` is a list
    /// element, `*` a map value, and `/1` the second of several variants.
    type Shapes = BTreeMap<String, Value>;

    /// Resolves a `$ref`, and merges in the keys next to it.
    fn resolve(root: &Value, schema: &Value) -> Value {
        let Some(reference) = schema["$ref"].as_str() else { return schema.clone() };
        let name = reference.trim_start_matches("#/$defs/");
        let mut resolved = root["$defs"][name].as_object().unwrap().clone();
        resolved.extend(schema.as_object().unwrap().clone());
        resolved.remove("$ref");
        Value::Object(resolved)
    }

    /// Converts a schema to the format of `checks/offline/describe.nix`.
    fn described(root: &Value, schema: &Value) -> Value {
        let schema = resolve(root, schema);
        let choices = ["oneOf", "anyOf"].into_iter().filter_map(|key| schema[key].as_array());
        let choices: Vec<&Value> = choices.flatten().collect();
        if let [real, null] = choices[..]
            && null["type"] == "null"
        {
            let mut description = described(root, real);
            description["nullable"] = json!(true);
            return description;
        }
        let mut description = Value::Object(facts(&schema, &choices));
        if description["type"] == "either" {
            description["choices"] =
                Value::Array(choices.iter().map(|choice| described(root, choice)).collect());
        }
        for (key, inner) in [("items", &schema["items"]), ("values", &schema["additionalProperties"])] {
            if inner.is_object() {
                description[key] = described(root, inner);
            }
        }
        if schema.get("properties").is_some() {
            description["properties"] = Value::Object(properties(root, &schema));
        }
        description
    }

    /// The type and limits of the value itself, without its children.
    fn facts(schema: &Value, choices: &[&Value]) -> Map<String, Value> {
        let constants = choices.iter().copied().chain([schema]).filter_map(|choice| choice.get("const"));
        let constants: Vec<&Value> = constants.collect();
        let words = if constants.is_empty() { schema.get("enum").cloned() } else { Some(json!(constants)) };
        let (kind, nullable) = match &schema["type"] {
            Value::Array(kinds) => (kinds.iter().find(|kind| **kind != "null").unwrap(), true),
            kind => (kind, false),
        };
        let kind = match (&words, choices) {
            (Some(_), _) => json!("string"),
            (None, []) => kind.clone(),
            (None, _) => json!("either"),
        };
        let pattern = schema["pattern"].as_str();
        let facts = [
            ("type", Some(kind)),
            ("enum", words),
            ("nullable", nullable.then_some(Value::Bool(true))),
            ("minimum", schema.get("minimum").cloned()),
            ("maximum", schema.get("maximum").cloned()),
            ("pattern", pattern.map(|all| json!(all.trim_start_matches('^').trim_end_matches('$')))),
        ];
        facts.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// The properties of an object, with their defaults. A section has no default, only its members do.
    fn properties(root: &Value, schema: &Value) -> Map<String, Value> {
        let required =
            |name: &String| schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
        let mut properties = Map::new();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            let property = resolve(root, property);
            let mut description = described(root, &property);
            let is_section = description.get("properties").is_some() && description.get("nullable").is_none();
            if let Some(default) = property.get("default").cloned().or_else(|| empty_value(&description))
                && !is_section
                && !required(name)
            {
                description["default"] = default;
            }
            properties.insert(name.clone(), description);
        }
        properties
    }

    /// The default of a key that a spec omits while it is empty. The schema has no default for such a key.
    fn empty_value(description: &Value) -> Option<Value> {
        if description["nullable"] == true {
            return Some(Value::Null);
        }
        if description.get("values").is_some() {
            return Some(json!({}));
        }
        (description["type"] == "array").then(|| json!([]))
    }

    /// Flattens the description of a value and its children into `shapes`.
    fn flatten_into(path: &str, description: &Value, shapes: &mut Shapes) {
        let mut shape = description.as_object().unwrap().clone();
        shape.retain(|key, _| !["properties", "items", "values", "choices"].contains(&key.as_str()));
        shapes.insert(path.to_owned(), Value::Object(shape));
        for (name, property) in description["properties"].as_object().into_iter().flatten() {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            flatten_into(&path, property, shapes);
        }
        for (key, element) in [("items", "[]"), ("values", ".*")] {
            if let Some(inner) = description.get(key) {
                flatten_into(&format!("{path}{element}"), inner, shapes);
            }
        }
        for (index, choice) in description["choices"].as_array().into_iter().flatten().enumerate() {
            flatten_into(&format!("{path}/{index}"), choice, shapes);
        }
    }

    /// The differences between these options and the keys of a spec.
    fn differences(described_options: &Value) -> Vec<String> {
        let (mut schema, mut options) = (Shapes::new(), Shapes::new());
        let root = Definition::json_schema();
        flatten_into("", &described(&root, &root), &mut schema);
        flatten_into("", described_options, &mut options);
        assert!(schema.len() > 60, "{schema:#?}");
        // The option is null where the spec has no `network`. The spec's own key must not be nullable.
        let mode = schema.get_mut("network.mode").unwrap().as_object_mut().unwrap();
        assert_eq!(mode.insert("nullable".to_owned(), json!(true)), None);
        // The module gives its runners this ability. A runner that does not declare it lacks it.
        schema.get_mut("liveMigration").unwrap()["default"] = json!(true);
        // A NixOS guest mounts each volume and share.
        schema.insert("shares[].mountPoint".to_owned(), json!({ "type": "string" })).unwrap();
        schema.insert("volumes[].mountPoint".to_owned(), json!({ "type": "string" })).unwrap();
        let mut wrong = Vec::new();
        for (path, shape) in &schema {
            match options.get(path) {
                None if DERIVED.contains(&path.as_str()) => {}
                None => wrong.push(format!("{path} is not an option")),
                Some(option)
                    if ENABLED_BY_OPTION.contains(&path.as_str()) && option["type"] == shape["type"] => {}
                Some(option) if option != shape => {
                    wrong.push(format!("{path} is {option} as an option and {shape} in a spec"));
                }
                Some(_) => {}
            }
        }
        for path in options.keys().filter(|path| !schema.contains_key(*path)) {
            if !OF_THE_MODULE.contains(&path.as_str()) {
                wrong.push(format!("{path} is an option but not a spec key"));
            }
        }
        wrong
    }

    #[test]
    fn guest_options_match_spec_keys() {
        let wrong = differences(&read("guest-options.json"));
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    #[test]
    fn spec_key_without_option_is_detected() {
        let mut options = read("guest-options.json");
        options["properties"]["update"]["properties"].as_object_mut().unwrap().remove("rollback");
        assert_eq!(differences(&options), ["update.rollback is not an option"]);
    }

    #[test]
    fn option_without_spec_key_is_detected() {
        let mut options = read("guest-options.json");
        options["properties"]["health"]["properties"]["retries"] = json!({ "type": "integer" });
        assert_eq!(differences(&options), ["health.retries is an option but not a spec key"]);
    }

    #[test]
    fn nested_type_mismatch_is_detected() {
        let path_of_a_check = "/properties/health/properties/checks/items/choices/1/properties/path/type";
        for (pointer, other, path) in [
            ("/properties/stopTimeoutMs/type", json!("string"), "stopTimeoutMs"),
            ("/properties/devices/items/type", json!("integer"), "devices[]"),
            ("/properties/labels/values/type", json!("integer"), "labels.*"),
            (path_of_a_check, json!("integer"), "health.checks[]/1.path"),
            ("/properties/vsockCid/nullable", json!(false), "vsockCid"),
            ("/properties/vsockCid/minimum", json!(0), "vsockCid"),
            ("/properties/tenant/pattern", json!(".*"), "tenant"),
            ("/properties/network/properties/mode/nullable", json!(false), "network.mode"),
            ("/properties/network/properties/mode/enum", json!(["cluster", "lan"]), "network.mode"),
            ("/properties/network/properties/mode/default", Value::Null, "network.mode"),
        ] {
            let mut options = read("guest-options.json");
            *options.pointer_mut(pointer).unwrap() = other;
            let wrong = differences(&options);
            let is_found = matches!(&wrong[..], [one] if one.starts_with(&format!("{path} is {{")));
            assert!(is_found, "{pointer}: {wrong:?}");
        }
    }

    #[test]
    fn every_generated_spec_parses() {
        let mut specs = 0;
        for entry in std::fs::read_dir(snapshots()).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.ends_with(".spec.json") {
                let definition =
                    Definition::parse(&read(&name)).unwrap_or_else(|error| panic!("{name}: {error}"));
                assert_eq!(definition.ignored, [], "{name}");
                specs += 1;
            }
        }
        assert!(specs >= 6, "there are only {specs} specs in {}", snapshots().display());
    }

    #[test]
    fn nix_and_rust_convert_sizes_equally() {
        let sizes: BTreeMap<String, u64> = serde_json::from_value(read("sizes.json")).unwrap();
        assert!(sizes.len() > 10, "{sizes:?}");
        for (text, mebibytes) in sizes {
            assert_eq!(Unit::Mebibytes.parse(&text), Some(mebibytes), "{text}");
        }
    }

    #[test]
    fn guest_options_accept_units() {
        let Definition { resources, stop_timeout_ms, disks: volumes, .. } =
            Definition::parse(&read("units.spec.json")).unwrap();
        assert_eq!((resources.memory_mib, resources.overhead_mib), (1536, 1024));
        assert_eq!((stop_timeout_ms, volumes[0].size_mib), (Some(90_000), 10_240));
    }

    #[test]
    fn guest_options_reach_the_spec() {
        let spec = Definition::parse(&read("whole.spec.json")).unwrap();
        assert_eq!(
            (spec.tenant.as_str(), spec.resources.vcpus, spec.resources.memory_mib),
            ("shop", 2, 1024)
        );
        assert_eq!(spec.disks[0].image, "data.img");
        assert!(spec.interfaces[0].multi_queue, "several vCPUs need multiple queues");
        assert_eq!(spec.account, None, "it gets a dedicated account");
        let worker = Definition::parse(&read("worker.spec.json")).unwrap();
        assert_eq!(worker.kind, blixard_model::definition::VmKind::Task);
    }
}
