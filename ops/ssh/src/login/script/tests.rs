//! Tests the dialogue against the real script in this machine's `/bin/sh`, and against hosts that
//! misbehave.

use super::*;
use crate::login::SshProcess;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// A caller's programs and a host's directory, both in a temporary directory.
struct Setup {
    root: TempDir,
    host: Host,
    attempt: Attempt,
}

impl Setup {
    fn new() -> Self {
        let private = std::fs::Permissions::from_mode(0o700);
        let root = tempfile::Builder::new().permissions(private).tempdir().unwrap();
        let mut host = Host::new("web-1".parse().unwrap(), "web-1");
        host.thin_dir = Some(format!("{}/a b'$(c)/thin/", root.path().display()));
        Self { root, host, attempt: Attempt::default() }
    }

    fn thin_dir(&self) -> PathBuf {
        normalize(self.host.thin_dir.as_deref()).into()
    }

    /// Returns programs whose minion only greets. Each `version` is another program.
    fn programs(&self, version: u32) -> Programs {
        let path = self.root.path().join(format!("saltern-minion-{}", std::env::consts::ARCH));
        let padding = "#".repeat(3 * CHUNK_BYTES);
        let text = format!("#!/bin/sh\nprintf '{GREETING}'\nexit\n#{version}{padding}\n");
        let _ = std::fs::remove_file(&path);
        std::fs::write(path, text).unwrap();
        Programs::in_directory(self.root.path()).unwrap()
    }

    /// Makes the remote command run the shell code `body` in place of the program `name`. The code
    /// finds the real programs on its path.
    fn replace_tool(&self, name: &str, body: &str) {
        let directory = self.root.path().join("bin");
        std::fs::create_dir_all(&directory).unwrap();
        let text = format!("#!/bin/sh\nPATH=${{PATH#*:}}\n{body}\n");
        std::fs::write(directory.join(name), text).unwrap();
        set_mode(&directory.join(name), 0o700);
    }

    /// Runs the remote command here, and returns the number of bytes that were uploaded.
    async fn log_in(&self, programs: &Programs) -> Result<u64, Interruption> {
        let path = format!("{}/bin:{}", self.root.path().display(), std::env::var("PATH").unwrap());
        let mut shell = tokio::process::Command::new("/bin/sh")
            .args(["-c", &remote_command(&self.host, self.attempt)])
            .env("PATH", path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut dialogue = Dialogue::new(shell.stdout.take().unwrap(), shell.stdin.take().unwrap());
        let stderr = shell.stderr.take().unwrap();
        let mut shell = SshProcess::new(shell, stderr, false);

        let sent = AtomicU64::new(0);
        let progress = |upload: Upload| sent.store(upload.sent_bytes, Ordering::Relaxed);
        let result = dialogue
            .start_minion(&self.host, programs, self.attempt, shell.stderr(), &progress)
            .await;
        drop(dialogue);
        shell.finish().await;
        result.map(|()| sent.load(Ordering::Relaxed))
    }

    /// Leads the dialogue with a host that sends `output` and then nothing.
    async fn listen_to(&self, output: &str) -> Result<(), Interruption> {
        let (silence, _open) = tokio::io::duplex(1);
        let mut dialogue = Dialogue::new(output.as_bytes().chain(silence), tokio::io::sink());
        let (_, stderr) = watch::channel(Vec::new());
        dialogue.start_minion(&self.host, &self.programs(1), self.attempt, stderr, &|_| {}).await
    }

    fn stored_files(&self) -> usize {
        let entries = std::fs::read_dir(self.thin_dir()).unwrap();
        entries.filter(|entry| entry.as_ref().unwrap().file_name() != "saltern-created").count()
    }
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

fn exposed(path: &Path) -> Result<u64, Interruption> {
    Err(LoginError::Exposed(path.display().to_string()).into())
}

#[test]
fn the_script_survives_the_quoting_of_every_login_shell() {
    let mut host = Setup::new().host;
    host.passwd = Some(Password::new("it's"));
    host.sudo_user = Some("postgres".into());

    for line in [script_line(), sudo_line(&host, Attempt { terminal: true, replaces: false })] {
        assert!(!line.contains(['\'', '\\', '!', '\n']), "{line}");
    }
}

#[tokio::test]
async fn sudo_gets_the_password_only_if_it_asks_and_only_once() {
    for (prompts, answers, expected) in [
        ("", "", Ok(())),
        ("1", "herring\n", Ok(())),
        ("1 2", "herring\n", Err(Interruption::from(LoginError::SudoPassword))),
    ] {
        let mut setup = Setup::new();
        setup.host.sudo = true;
        setup.host.passwd = Some(Password::new("herring"));
        let record = setup.root.path().join("answers");
        let sudo = format!(
            r#"exec 3>'{}'
            for prompt in {prompts}; do
                printf %s "$3" >&2; read -r answer || exit 1; echo "$answer" >&3
            done
            shift 5; exec "$@""#,
            record.display()
        );
        setup.replace_tool("sudo", &sudo);

        assert_eq!(setup.log_in(&setup.programs(1)).await.map(drop), expected);
        assert_eq!(std::fs::read_to_string(record).unwrap(), answers);
    }
}

#[tokio::test]
async fn a_program_is_uploaded_again_if_its_size_differs_or_the_caller_asks() {
    let mut setup = Setup::new();
    let programs = setup.programs(1);
    let size = setup.log_in(&programs).await.unwrap();

    let stored = setup.thin_dir().join(format!("saltern-minion-{}", programs.minions()[0].name));
    std::fs::write(stored, "short").unwrap();
    assert_eq!(setup.log_in(&programs).await, Ok(size));

    setup.attempt.replaces = true;
    assert_eq!(setup.log_in(&programs).await, Ok(size));
}

#[tokio::test]
async fn a_directory_that_runs_no_programs_is_named_and_removed_with_its_new_parents() {
    let setup = Setup::new();
    setup.replace_tool("chmod", "true");

    let expected = LoginError::NoExec(setup.thin_dir().display().to_string());
    assert_eq!(setup.log_in(&setup.programs(1)).await, Err(expected.into()));
    assert!(!setup.thin_dir().parent().unwrap().exists());
}

#[tokio::test]
async fn a_directory_that_another_login_removes_after_the_check_is_created_again() {
    let setup = Setup::new();
    let once = setup.root.path().join("once");
    let remove = format!(r#"mkdir '{}' && rmdir "$(pwd -P)"; mktemp "$@""#, once.display());
    setup.replace_tool("mktemp", &remove);

    setup.log_in(&setup.programs(1)).await.unwrap();

    assert_eq!(setup.stored_files(), 1);
}

#[tokio::test]
async fn only_the_first_login_uploads_the_program() {
    let setup = Setup::new();
    let programs = setup.programs(1);
    let size = std::fs::metadata(programs.local()).unwrap().len();

    assert_eq!(setup.log_in(&programs).await, Ok(size));
    assert_eq!(setup.log_in(&programs).await, Ok(0));
    assert_eq!(std::fs::metadata(setup.thin_dir()).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn simultaneous_first_logins_all_succeed() {
    let setup = Setup::new();
    let programs = setup.programs(1);

    let results = futures::future::join_all((0..4).map(|_| setup.log_in(&programs))).await;

    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(setup.stored_files(), 1);
}

#[tokio::test]
async fn the_last_two_programs_stay() {
    let setup = Setup::new();

    for version in 1..=4 {
        setup.log_in(&setup.programs(version)).await.unwrap();
    }

    assert_eq!(setup.stored_files(), 2);
    assert_eq!(setup.log_in(&setup.programs(4)).await, Ok(0));
}

#[tokio::test]
async fn an_upload_keeps_the_files_of_the_operator() {
    let setup = Setup::new();
    setup.log_in(&setup.programs(1)).await.unwrap();
    let names = ["saltern-minion-0.1.0-1.x86_64.rpm", "saltern-minion-x86_64-old"];
    let paths = names.map(|name| setup.thin_dir().join(name));
    for path in &paths {
        std::fs::write(path, "").unwrap();
    }

    setup.log_in(&setup.programs(2)).await.unwrap();

    assert!(paths.iter().all(|path| path.exists()));
}

#[tokio::test]
async fn a_directory_that_other_users_could_change_is_refused() {
    let setup = Setup::new();
    let programs = setup.programs(1);
    setup.log_in(&programs).await.unwrap();
    let directory = setup.thin_dir();
    let parent = directory.parent().unwrap();

    set_mode(&directory, 0o755);
    assert_eq!(setup.log_in(&programs).await, exposed(&directory));
    set_mode(&directory, 0o700);

    set_mode(parent, 0o777);
    assert_eq!(setup.log_in(&programs).await, exposed(parent));
    set_mode(parent, 0o1777);
    assert_eq!(setup.log_in(&programs).await, Ok(0));

    #[expect(clippy::disallowed_methods, reason = "this moves a directory")]
    std::fs::rename(&directory, parent.join("moved")).unwrap();
    std::os::unix::fs::symlink("moved", &directory).unwrap();
    assert_eq!(setup.log_in(&programs).await, exposed(&directory));
}

#[tokio::test]
async fn a_link_that_changes_after_the_check_does_not_redirect_the_login() {
    let mut setup = Setup::new();
    let root = setup.root.path().to_owned();
    for name in ["checked", "planted/thin"] {
        std::fs::create_dir_all(root.join(name)).unwrap();
    }
    set_mode(&root.join("checked"), 0o700);

    // The link `middle` is neither in the roster's path nor in the resolved one.
    std::os::unix::fs::symlink("middle", root.join("first")).unwrap();
    std::os::unix::fs::symlink("checked", root.join("middle")).unwrap();
    setup.host.thin_dir = Some(format!("{}/first/thin", root.display()));
    setup.replace_tool("ls", &format!("ls \"$@\" && ln -sfn planted '{}/middle'", root.display()));

    setup.log_in(&setup.programs(1)).await.unwrap();

    assert_eq!(std::fs::read_dir(root.join("planted/thin")).unwrap().count(), 0);
    setup.host.thin_dir = Some(format!("{}/checked/thin", root.display()));
    assert_eq!(setup.stored_files(), 1);
}

#[tokio::test]
async fn a_directory_that_another_user_has_swapped_during_the_check_is_refused() {
    let setup = Setup::new();

    // The script has entered a private directory, but the name now belongs to another user.
    let listing = r#"for path; do
        case "$path" in
            */thin) echo "drwx------ 2 54321 54321 4096 Jan 1 00:00 $path";;
            .) ls -ldn .;;
        esac
    done"#;
    setup.replace_tool("ls", listing);

    assert_eq!(setup.log_in(&setup.programs(1)).await, exposed(&setup.thin_dir()));
}

#[tokio::test]
async fn root_refuses_a_parent_whose_access_list_allows_writing() {
    let setup = Setup::new();
    setup.replace_tool("id", "echo 0");
    let listing = "echo 'drwx------ 2 0 0 4096 Jan 1 00:00 .'\n\
                   echo 'drwxrwxr-x+ 2 0 0 4096 Jan 1 00:00 /srv'";
    setup.replace_tool("ls", listing);

    assert_eq!(setup.log_in(&setup.programs(1)).await, exposed(Path::new("/srv")));
}

#[tokio::test]
async fn up_to_64_kib_before_the_marker_are_skipped() {
    let setup = Setup::new();
    let output = |noise| format!("{}\n{MARKER}start /opt\n{GREETING}", "x".repeat(noise));

    assert_eq!(setup.listen_to(&output(64 << 10)).await, Ok(()));
    assert_eq!(setup.listen_to(&output((64 << 10) + 1)).await, Err(LoginError::Noise.into()));
}

#[tokio::test(start_paused = true)]
async fn a_host_that_misbehaves_ends_the_login() {
    let setup = Setup::new();
    let upload = format!("upload {}", setup.programs(1).minions()[0].name);
    let cases = [
        ("start /opt", LoginError::Timeout { seconds: 60 }),
        (upload.as_str(), LoginError::UploadStalled),
        ("upload ../../etc/shadow", LoginError::Unexpected("upload ../../etc/shadow".into())),
        ("system \x1b[2JDarwin arm64", LoginError::NotLinux("?[2JDarwin arm64".into())),
        ("tool sha256sum", LoginError::MissingTool("sha256sum".into())),
        ("damaged /opt", LoginError::Damaged("/opt".into())),
    ];

    for (reply, expected) in cases {
        assert_eq!(setup.listen_to(&format!("{MARKER}{reply}\n")).await, Err(expected.into()));
    }
}
