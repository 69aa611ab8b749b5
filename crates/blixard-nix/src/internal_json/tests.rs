use blixard_core::ports::nix::{NixProgress, SourcePosition};

use super::text::first_derivation;
use super::{Interpreter, clean};

/// The recorded output of one case, for each Nix version.
macro_rules! recorded {
    ($case:literal) => {
        [
            include_str!(concat!("recorded/2.26.3/", $case, ".log")),
            include_str!(concat!("recorded/2.34.8/", $case, ".log")),
        ]
    };
}

struct Parsed {
    progress: Vec<NixProgress>,
    interpreter: Interpreter,
}

fn read(lines: &str) -> Parsed {
    let mut interpreter = Interpreter::default();
    let progress = lines.lines().filter_map(|line| interpreter.line(line.as_bytes())).collect();
    Parsed { progress, interpreter }
}

/// Formats errors and their positions, one per line.
fn faults(parsed: &Parsed) -> String {
    let mut lines = Vec::new();
    for fault in parsed.interpreter.faults() {
        lines.push(fault.message.clone());
        lines.extend(fault.drv.iter().map(|drv| format!("  of {drv}")));
        let at =
            |position: &SourcePosition| format!("  {}:{}:{}", position.file, position.line, position.column);
        lines.extend(fault.positions.iter().map(at));
    }
    lines.join("\n")
}

fn progress(parsed: &Parsed) -> String {
    let lines: Vec<String> = parsed.progress.iter().map(|reported| format!("{reported:?}")).collect();
    lines.join("\n")
}

/// Formats both versions and asserts that the results are equal.
fn same(cases: [&str; 2], show: impl Fn(&Parsed) -> String) -> String {
    let [older, newer] = cases.map(|lines| show(&read(lines)));
    assert_eq!(older, newer);
    newer
}

#[test]
fn throw_has_message_and_trace_positions() {
    insta::assert_snapshot!(same(recorded!("throw"), faults), @"
    memory must be positive
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/flake.nix:12:5
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/flake.nix:12:24
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/sub/bad.nix:1:1
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/sub/bad.nix:2:3
    ");
}

#[test]
fn missing_attribute_has_position() {
    insta::assert_snapshot!(same(recorded!("missing-attribute"), faults), @"
    attribute 'nonesuch' missing
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/flake.nix:15:5
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/flake.nix:15:24
      /nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source/flake.nix:15:24
    ");
}

#[test]
fn syntax_error_has_position() {
    insta::assert_snapshot!(same(recorded!("syntax-error"), faults), @"
    syntax error, unexpected ';'
      /nix/store/7m9py46ymnrd5s1cn2bhyg0008k4bpz1-source/flake.nix:1:42
      /nix/store/7m9py46ymnrd5s1cn2bhyg0008k4bpz1-source/flake.nix:1:42
    ");
}

#[test]
fn missing_output_has_no_position() {
    insta::assert_snapshot!(same(recorded!("no-output"), faults), @"flake 'path:/nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source?narHash=sha256-JcVylkfjfT3hOFFcHEV27GpDYe3yqaH57CxXhDw9FXo%3D' does not provide attribute 'nonesuch'");
}

#[test]
fn warnings_and_traces_are_progress_events() {
    insta::assert_snapshot!(same(recorded!("warnings"), progress), @r#"
    Message { text: "trace: tracing here" }
    Message { text: "evaluation warning: a warning" }
    "#);
    assert_eq!(same(recorded!("warnings"), faults), "");
}

#[test]
fn build_reports_progress() {
    let [older, newer] = recorded!("build");
    insta::assert_snapshot!(progress(&read(older)), @r#"
    Builds { done: 0, expected: 1 }
    Builds { done: 0, expected: 2 }
    Builds { done: 0, expected: 3 }
    Builds { done: 0, expected: 2 }
    BuildStarted { drv: "/nix/store/yy0n5rs7nnb416y76xz21k6miz5yara2-plain.drv" }
    BuildLog { drv: "plain", line: "line one" }
    Builds { done: 1, expected: 2 }
    BuildStarted { drv: "/nix/store/6fvigk1lfrkq0yn3v9063brlvscc31k6-web.drv" }
    BuildLog { drv: "web", line: "line one" }
    Builds { done: 2, expected: 2 }
    "#);
    insta::assert_snapshot!(progress(&read(newer)), @r#"
    Builds { done: 0, expected: 0 }
    Builds { done: 0, expected: 1 }
    Builds { done: 0, expected: 2 }
    Builds { done: 0, expected: 3 }
    Builds { done: 0, expected: 2 }
    BuildStarted { drv: "/nix/store/yy0n5rs7nnb416y76xz21k6miz5yara2-plain.drv" }
    BuildLog { drv: "plain", line: "line one" }
    Builds { done: 1, expected: 3 }
    BuildStarted { drv: "/nix/store/6fvigk1lfrkq0yn3v9063brlvscc31k6-web.drv" }
    Builds { done: 1, expected: 2 }
    BuildLog { drv: "web", line: "line one" }
    Builds { done: 2, expected: 3 }
    "#);
}

#[test]
fn failed_build_is_reported_before_its_dependents() {
    let [older, newer] = recorded!("build-failed");
    insta::assert_snapshot!(faults(&read(older)), @"
    builder for '/nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv' failed with exit code 3
      of /nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv
    1 dependencies of derivation '/nix/store/bdijjkqjcxwvd9c4lvxlpqjq36xgjv40-needsfails.drv' failed to build
      of /nix/store/bdijjkqjcxwvd9c4lvxlpqjq36xgjv40-needsfails.drv
    ");
    insta::assert_snapshot!(faults(&read(newer)), @"
    Cannot build '/nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv'.
    Reason: builder failed with exit code 3.
    Output paths:
      /nix/store/i5cf89fg9kcjz0r6y53z8473nd6daybq-fails
      of /nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv
    Cannot build '/nix/store/bdijjkqjcxwvd9c4lvxlpqjq36xgjv40-needsfails.drv'.
    Reason: 1 dependency failed.
    Output paths:
      /nix/store/sjbbk6r234blxalgkf30mmpxyfdr88ml-needsfails
      of /nix/store/bdijjkqjcxwvd9c4lvxlpqjq36xgjv40-needsfails.drv
    ");
}

#[test]
fn failed_build_log_survives_activity_stop() {
    for lines in recorded!("build-failed") {
        let parsed = read(lines);
        let drv = parsed.interpreter.faults()[0].drv.clone().unwrap();
        let tail = parsed.interpreter.log_tail(&drv);
        assert_eq!(tail.len(), 25);
        assert_eq!(tail.first().map(String::as_str), Some("line 15"));
        assert_eq!(tail.last().map(String::as_str), Some("line 39"));
    }
}

#[test]
fn only_successful_build_logs_are_evicted() {
    let mut interpreter = Interpreter::default();
    let mut emit = |json: String| {
        interpreter.line(format!("@nix {json}").as_bytes());
    };
    let drv = |number: usize| format!("/nix/store/{number:032}-b.drv");
    for number in 0..1000 {
        emit(format!(r#"{{"action":"start","id":{number},"type":105,"fields":["{}"]}}"#, drv(number)));
        emit(format!(r#"{{"action":"result","id":{number},"type":101,"fields":["log"]}}"#));
        if number == 3 {
            emit(format!(
                r#"{{"action":"msg","level":0,"msg":"","raw_msg":"builder for '{}' failed"}}"#,
                drv(number)
            ));
        }
        emit(format!(r#"{{"action":"stop","id":{number}}}"#));
    }
    let tail = |number: usize| interpreter.log_tail(&drv(number).parse().unwrap());
    assert_eq!(tail(3), ["log"]);
    assert_eq!(tail(4), [""; 0]);
    assert_eq!(tail(999), ["log"]);
}

#[test]
fn malformed_lines_are_ignored() {
    let parsed = read(concat!(
        "@nix \n@nix {\n@nix 5\n@nix {\"action\":\"start\"}\n@nix {\"action\":\"dance\",\"id\":1}\n",
        "@nix {\"action\":\"start\",\"id\":1,\"type\":104}\n",
        "@nix {\"action\":\"result\",\"id\":1,\"type\":105,\"fields\":[\"many\"]}\n",
        "@nix {\"action\":\"result\",\"id\":9,\"type\":105,\"fields\":[1,2]}\n",
        "@nix {\"action\":\"start\",\"id\":2,\"type\":105,\"fields\":[7]}\n",
        "@nix {\"action\":\"stop\",\"id\":77}\n",
        "@nix {\"action\":\"result\",\"id\":5,\"type\":101,\"fields\":[\"of an unknown build\"]}\n",
        "error: \u{1b}[31mthe disk is full\u{1b}[0m\n\n",
    ));
    insta::assert_snapshot!(progress(&parsed), @r#"BuildLog { drv: "", line: "of an unknown build" }"#);
    assert_eq!(parsed.interpreter.faults(), []);
    assert_eq!(parsed.interpreter.stderr_tail(), "error: the disk is full");
}

#[test]
fn stderr_tail_keeps_last_plain_lines() {
    let lines: Vec<String> = (0..100).map(|number| format!("line {number}")).collect();
    let text = read(&lines.join("\n")).interpreter.stderr_tail();
    assert!(text.starts_with("line 75\n") && text.ends_with("\nline 99"), "{text}");
}

#[test]
fn clean_removes_terminal_control_sequences() {
    assert_eq!(clean("\u{1b}[31;1merror:\u{1b}[0m a\tb\nc"), "error: a\tb\nc");
    assert_eq!(clean("a\u{1b}]0;title\u{7}b\u{1b}]8;;http://x\u{1b}\\c"), "abc");
    assert_eq!(clean("a\rb\u{8}\u{9b}31mc\u{1b}"), "ab31mc");
    assert_eq!(clean("cut \u{1b}[31"), "cut ");
    assert_eq!(clean("ä\u{1b}cö"), "äö");
}

#[test]
fn long_text_is_truncated_at_character_boundary() {
    let cut = clean(&"ä".repeat(100_000));
    assert_eq!(cut.len(), 64 * 1024);
    assert!(cut.chars().all(|character| character == 'ä'));
}

#[test]
fn first_derivation_skips_output_paths() {
    let drv = "/nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv";
    let out = "/nix/store/i5cf89fg9kcjz0r6y53z8473nd6daybq-fails";
    for text in [
        format!("builder for '{drv}' failed"),
        format!("{out} and then {drv}"),
        format!("cannot build '{drv}^out'"),
        drv.to_owned(),
    ] {
        let found = first_derivation(&text).unwrap();
        assert_eq!(found.as_str(), drv, "{text}");
    }
    for text in ["", "/nix/store", "/nix/store/", "/nix/store/x.drv", out] {
        assert_eq!(first_derivation(text), None, "{text}");
    }
}
