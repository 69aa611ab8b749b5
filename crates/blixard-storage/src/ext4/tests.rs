//! File systems that e2fsprogs has made. The scenario `file_restore` reads one that a kernel has mounted.

use std::fs::{self, File};

use super::*;

/// Makes the file system `image` from the directory `tree`, and then runs these commands of `debugfs`.
#[expect(clippy::disallowed_methods, reason = "the test needs the real programs")]
fn make(options: &str, commands: &str) -> (tempfile::TempDir, Ext4<File>) {
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        r#"PATH=$PATH:/usr/sbin; mkdir -p tree/sub; (cd tree
        for n in $(seq 600); do echo $n >sub/$n; done; ln -s sub/../sub near; ln -s /etc far; ln -s loop loop
        for n in $(seq 9); do echo $n | dd of=holes bs=20k seek=$n status=none; done; seq 3000 >text)
        yes | head -c 48M >image; mkfs.ext4 -qF -E nodiscard {options} -d tree image
        printf '\300\073\071\230new' >new; truncate -s 8k new; block() {{ debugfs -R "bmap text $1" image; }}
        printf "{commands}\n" | debugfs -w -f - image"#
    );
    let output = std::process::Command::new("sh").args(["-ec", &script]).current_dir(&dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let system = Ext4::open(File::open(dir.path().join("image")).unwrap()).unwrap();
    (dir, system)
}

fn read(system: &Ext4<File>, path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    system.contents(&system.inode(system.find(ROOT, path)?)?)?.read_to_end(&mut bytes).map(|_| bytes)
}

#[test]
#[ignore = "needs e2fsprogs"]
fn files_match_in_each_layout() {
    for options in ["-b 4096", "-b 1024 -O ^64bit", "-b 1024 -g 1024 -N 768 -O meta_bg,^resize_inode"] {
        // The allocated blocks still have the disk's old contents.
        let (dir, system) = make(options, "fallocate holes 0 3");
        let linked = (1..=600).step_by(7).map(|number| format!("near/{number}"));
        for path in linked.chain(["holes", "text"].map(str::to_owned)) {
            let expected = fs::read(dir.path().join("tree").join(&path)).unwrap();
            assert!(read(&system, &path).unwrap() == expected, "{options} {path}");
        }
    }
}

#[test]
#[ignore = "needs e2fsprogs"]
fn path_stays_in_its_volume() {
    let (_dir, system) = make("", "");
    for (path, words) in [
        ("far/passwd", "link to /etc"),
        ("loop", "link to loop"),
        ("../text", "leads out"),
        ("text/a", "does not exist"),
    ] {
        assert!(read(&system, path).unwrap_err().to_string().contains(words), "{path}");
    }
}

#[test]
#[ignore = "needs e2fsprogs"]
fn journal_replaces_committed_blocks_unless_revoked() {
    for open in ["jo", "jo -c -v 2", "jo -c -v 3"] {
        let commands = format!(
            "{open}\njw -b $(block 1),$(block 2) new\njc\njo\njw -r $(block 2)\njc\njo\njw -c -b $(block 0) new\njc"
        );
        let (dir, system) = make("-b 4096", &commands);
        let mut expected = fs::read(dir.path().join("tree/text")).unwrap();
        expected[4096..8192].copy_from_slice(&fs::read(dir.path().join("new")).unwrap()[..4096]);
        assert!(read(&system, "text").unwrap() == expected, "{open}");
    }
}
