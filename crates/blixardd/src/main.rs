//! The program `blixardd`.

fn main() -> std::process::ExitCode {
    blixardd::main()
}
