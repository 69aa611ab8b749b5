//! The control sockets of HAProxy, without its traffic.
//!
//! Changes of health are appended to the file `haproxy.log`. A reload fails with the alert in `haproxy.alert`, while the
//! certificate file that its last word names exists.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use blixard_core::network::haproxy::{CONFIG_FILE, SOCKET_DIR};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

pub(super) async fn serve(files: &'static str) {
    drop(fs::remove_dir_all(SOCKET_DIR));
    fs::create_dir(SOCKET_DIR).unwrap();
    let listen = |name| UnixListener::bind(format!("{SOCKET_DIR}/{name}.sock")).unwrap();
    let load = || fs::read_to_string(format!("{files}/{CONFIG_FILE}")).unwrap();
    let (master, worker, mut log) =
        (listen("master"), listen("worker"), File::create("haproxy.log").unwrap());
    let (mut config, mut pid) = (load(), 1);
    loop {
        let accepted = tokio::select! {
            accepted = master.accept() => accepted,
            accepted = worker.accept() => accepted,
        };
        let (mut stream, mut command) = (accepted.unwrap().0, String::new());
        stream.read_to_string(&mut command).await.unwrap();
        let reply = match (command.trim(), fs::read_to_string("haproxy.alert")) {
            ("show info", _) => {
                let description = config.lines().find_map(|line| line.trim().strip_prefix("description "));
                format!("Pid: {pid}\ndescription: {}\n", description.unwrap())
            }
            ("reload", Ok(alert))
                if Path::new(files).join(alert.split_whitespace().last().unwrap()).exists() =>
            {
                format!("Success=0\n--\n[ALERT] ({pid}) : {alert}")
            }
            ("reload", _) => {
                (config, pid) = (load(), pid + 1);
                "Success=1\n".to_owned()
            }
            _ => log.write_all(command.as_bytes()).map(|()| String::new()).unwrap(),
        };
        drop(stream.write_all(reply.as_bytes()).await);
    }
}
