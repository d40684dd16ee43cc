//! An attacker with root on minion-2 tries to obtain the pillar of minion-1, using any call that
//! the protocol offers.

use super::PillarLab;
use super::secrets::SECOND_PASSWORD;
use anyhow::{Context, Result, ensure};
use saltern_states::masters::{Masters, RequestError, SocketMasters};
use saltern_wire::fetch::{
    FileRequest, FileResponse, FileUploadPart, ObjectName, ObjectPart, ObjectReadRequest,
};
use saltern_wire::pillar::{PillarPart, PillarRequest};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::target::{Target, TargetKind};

/// Checks that minion-2 cannot obtain the pillar or the secrets of minion-1 through grains, job
/// ids, file reads or mine targets. Also checks that a key enrolled again as minion-1 does not
/// inherit them.
///
/// Fails if a check does not hold.
pub fn gets_nothing_of_another(lab: &mut PillarLab) -> Result<()> {
    let [victim, thief] = [0, 1]
        .map(|number| SocketMasters::new(&lab.test_cluster.cluster.fleet.minions[number].data()));
    let loot = fetch_pillar(&victim, PillarRequest::default())?;
    ensure!(
        loot.contains(SECOND_PASSWORD) && loot.contains("only-for-db"),
        "there is nothing to steal"
    );

    by_grains(lab, &thief)?;
    by_jobs(lab, &thief)?;
    lab.run("saltern config set file_recv_bytes_max 1000")?;
    by_files(&thief)?;

    // A mine query that targets by an unlisted pillar key would reveal values, so it is refused.
    for (kind, expression) in
        [(TargetKind::Pillar, "private:o*"), (TargetKind::Compound, "* and not J@private:o")]
    {
        let target = Target::new(kind, expression);
        ensure_refused(
            &thief,
            Call::MineGet { target, function: "leak".into() },
            "is not listed for targets",
        )?;
    }

    by_enrolling_under_its_id(lab, &victim)
}

/// Sends `call` to the master through a minion's local socket, and repeats it while the master
/// replies that the pillar is still being rendered. Returns the final reply.
pub fn call_until_rendered(
    minion: &SocketMasters,
    call: &Call,
) -> Result<CallResponse, RequestError> {
    loop {
        let response = minion.send_and_wait(call.clone());
        if response != Ok(CallResponse::Pillar(PillarPart::PENDING)) {
            return response;
        }
    }
}

/// Sends a pillar request through a minion's local socket, and returns the reply's bytes as text.
fn fetch_pillar(minion: &SocketMasters, request: PillarRequest) -> Result<String> {
    let response = call_until_rendered(minion, &Call::Pillar(request));
    let Ok(CallResponse::Pillar(part)) = response else { anyhow::bail!("{response:?}") };
    Ok(String::from_utf8_lossy(&part.bytes).into_owned())
}

/// Checks that the master refuses `call` with a message that contains `expected` and does not leak
/// a private pillar value.
fn ensure_refused(minion: &SocketMasters, call: Call, expected: &str) -> Result<()> {
    let response = call_until_rendered(minion, &call).map_err(|error| error.to_string());
    ensure!(
        response
            .as_ref()
            .is_err_and(|cause| cause.contains(expected) && !cause.contains("only-for")),
        "{call:?}: {response:?}"
    );
    Ok(())
}

/// Checks that forged grains give minion-2 none of the data of minion-1. `thief` sends raw calls to
/// the masters as minion-2.
fn by_grains(lab: &PillarLab, thief: &SocketMasters) -> Result<()> {
    lab.run("salt minion-2 grains.setval id minion-1; salt minion-2 grains.setval tier gold")?;
    let pillar = fetch_pillar(thief, PillarRequest::default())?;
    ensure!(
        pillar.contains("gold"),
        "an invented grain counts where the top file trusts one: {pillar}"
    );
    ensure!(
        !["minion-1", "only-for-db", "db/password", "tls/key"]
            .iter()
            .any(|loot| pillar.contains(loot)),
        "{pillar}"
    );

    // An offset beyond the end of the pillar yields nothing.
    ensure!(
        fetch_pillar(thief, PillarRequest { offset: u64::MAX, ..PillarRequest::default() })?
            .is_empty()
    );

    lab.run(r"salt minion-2 grains.setval rack $'r1\ninclude: [db]'")?;
    lab.retry("saltern minion show minion-2 -o json | grep -F 'include: [db]'")?;

    // Even a careless pillar tree must not give the minion a secret, leak a value in an error, or
    // exhaust the master's memory. `bomb` is YAML whose aliases expand exponentially.
    let bomb: String =
        (1..40).map(|level| format!("l{level}: &l{level} [*l{0}, *l{0}]\n", level - 1)).collect();
    for (careless, expected) in [
        ("include: [db]", "db.sls:3: secret 'db/password' does not exist or is not given"),
        (
            "rack: {{ grains.rack }}",
            "gold.sls:1: run `saltern pillar show minion-2` to see the error",
        ),
        (
            "{{ raise('only-for-db') }}",
            "gold.sls:1: run `saltern pillar show minion-2` to see the error",
        ),
        (&format!("l0: &l0 {{{{ grains.tier }}}}\n{bomb}"), "gold.sls:"),
    ] {
        lab.push("pillar", &[("gold.sls", careless)])?;
        ensure_refused(thief, Call::Pillar(PillarRequest::default()), expected)?;
    }

    lab.push("pillar", &[("gold.sls", "")]).map(drop)
}

/// Checks that minion-2 cannot request pillar for another minion's open job, for a finished job of
/// its own with an earlier revision, for an unknown job, or for an unknown environment.
fn by_jobs(lab: &PillarLab, thief: &SocketMasters) -> Result<()> {
    let others = lab.start_job("minion-1 test.sleep 600")?;
    let own = lab.run("salt -v minion-2 pillar.ls | grep -om1 '[0-9]\\{20\\}'")?;
    lab.retry(&format!("saltern job show {own} | grep files"))?;
    for jid in [&others, &own, "20200101000000000001"] {
        let request = PillarRequest { job: Some(jid.parse()?), ..PillarRequest::default() };
        ensure_refused(thief, Call::Pillar(request), "is no longer open for this minion")?;
    }

    let request =
        PillarRequest { environment: Some("minion-1".parse()?), ..PillarRequest::default() };
    ensure_refused(thief, Call::Pillar(request), "pillar environment 'minion-1' not found")
}

/// Checks that minion-2 can read the state tree through the file server, but not the pillar tree or
/// any path outside, and cannot upload into another minion's directory.
fn by_files(thief: &SocketMasters) -> Result<()> {
    let response = thief.send_and_wait(Call::Files(FileRequest::Revisions));
    let Ok(CallResponse::Files(FileResponse::Revisions(current))) = response else {
        anyhow::bail!("{response:?}")
    };

    // Take the revision of the first environment in each tree.
    let [files, pillar] = [current.files, current.pillar].map(|of| of.into_values().next());
    let (files, pillar) = files.zip(pillar).context("both trees are there")?;

    let read = |revision, object| {
        Call::Files(FileRequest::Read(ObjectReadRequest {
            revision,
            objects: vec![object],
            offset: 0,
            length: 4096,
        }))
    };

    ensure!(
        thief.send_and_wait(read(files, ObjectName::Path("db.sls".into()))).is_ok(),
        "the state tree is for all"
    );
    for object in [ObjectName::Commit, ObjectName::Root, ObjectName::Path("db.sls".into())] {
        ensure_refused(thief, read(pillar, object), "is unknown or too old to be used")?;
    }

    for path in
        ["../pillar/db.sls", "../../state.secret", "/etc/passwd", &format!("{pillar}:db.sls")]
    {
        ensure_refused(thief, read(files, ObjectName::Path(path.into())), "")?;
    }

    let push = FileUploadPart {
        path: "../../minion-1/files/x".into(),
        id: Some(files),
        offset: 0,
        part: ObjectPart { size: 2, body: vec![1] },
    };

    ensure_refused(thief, Call::Files(FileRequest::Push(push)), "..")
}

/// Deletes the key of minion-1 and accepts it again. Checks that its operator-assigned label is
/// gone, and with it the private pillar: labels belong to an accepted key, not to a minion id.
/// `heir` is the local socket of the re-enrolled minion.
fn by_enrolling_under_its_id(lab: &mut PillarLab, heir: &SocketMasters) -> Result<()> {
    lab.test_cluster.cluster.fleet.minions[0].process.take().context("it runs")?.kill();
    lab.run("salt-key -y -d minion-1")?;
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    lab.retry("salt-key -y -a minion-1; salt minion-1 test.ping")?;
    let pillar = fetch_pillar(heir, PillarRequest::default())?;
    ensure!(
        pillar.contains("minion-1")
            && !pillar.contains(SECOND_PASSWORD)
            && !pillar.contains("only-for-db"),
        "{pillar}"
    );
    Ok(())
}
