//! The description of every type of event on the cluster's event stream.
//!
//! `ops/docs/reference/events.md` is generated from [`EVENT_TYPES`], so write the texts for an
//! operator. In debug builds, a master checks each event that it streams with [`is_documented`].

use crate::event::Event;
use saltern_wire::build_table::BuildTable;
use saltern_wire::event::{Origin, check_custom_tag};

pub use crate::event::STAMP_FIELD;

/// The description of one type of event.
#[derive(Debug)]
pub struct EventType {
    /// The tag. A segment in angle brackets, such as `<jid>`, stands for any text.
    pub tag: &'static str,
    /// The tag of the corresponding event in Salt, or `None` if Salt has no such event.
    pub salt_tag: Option<&'static str>,
    /// Where the event comes from, which decides whether a client can miss it.
    pub source: Source,
    /// A text that says when the event is sent.
    pub description: &'static str,
    /// The fields of the event's `data`, except [`STAMP_FIELD`].
    pub fields: &'static [Field],
}

/// The origin of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The event is derived from the Raft log, and is identical on all masters.
    Log,
    /// The master that serves the stream produces the event.
    Master,
}

/// The name and the description of a field in an event's `data`.
pub type Field = (&'static str, &'static str);

const JID: Field = ("jid", "The id of the job.");
const MINION: Field = ("id", "The id of the minion.");
const MINION_TAG: Field = ("tag", "The event's tag again, as in Salt.");
const MINION_CMD: Field = ("cmd", "Always `_minion_event`, as in Salt.");
const PRETAG: Field = ("pretag", "Null, as in Salt.");
const FUNCTION: Field = ("fun", "The name of the function.");
const SUBMITTER: Field = ("user", "The user or token that submitted the job.");
const TRACE: Field = ("traceparent", "The job's W3C trace context, if it has one.");
const NOTICE_KIND: Field = ("kind", "The last part of the tag.");
const THIS_MASTER: Field = ("who", "The word `master` and the numeric id of the master.");
const SUPPRESSED: Field =
    ("suppressed", "The number of similar events that were left out since the last one, if any.");

const ARGUMENTS: &str = "The positional arguments. As in Salt, the keyword arguments follow in a \
                         mapping that also has the key `__kwarg__`.";
const PUBLIC_KEY: Field = ("pub", "The minion's public key.");
const FINGERPRINT: Field = ("finger", "The fingerprint of the key.");
const DECIDER: Field = ("user", "The user or token that accepted or rejected the key, or null.");

const RUNNER_FUNCTION: Field = ("fun", "The function, with the prefix `runner.` or `wheel.`.");
const RUNNER_JID: Field = ("jid", "The id of the call.");
const RUNNER_USER: Field =
    ("user", "The user, without the provider, or the token that made the call, or `Reactor`.");
const RUNNER_ARGUMENTS: Field = (
    "fun_args",
    "The positional arguments, followed by a mapping of the keyword arguments if there are any. \
     A pillar and credentials are masked, and so are the path, headers and body of an HTTP \
     request. Only admins, rules and the caller see the arguments of a runner.",
);

/// The fields of the event about the start of a runner or wheel call.
const RUNNER_NEW_FIELDS: &[Field] = &[RUNNER_FUNCTION, RUNNER_JID, RUNNER_USER, RUNNER_ARGUMENTS];

/// The fields of the event about the end of a runner or wheel call.
const RUNNER_RET_FIELDS: &[Field] = &[
    RUNNER_FUNCTION,
    RUNNER_JID,
    RUNNER_USER,
    RUNNER_ARGUMENTS,
    (
        "return",
        "The return value, or the error message. A note replaces a value over 30 KiB. Only admins, \
         rules and the caller see the return value of a runner.",
    ),
    ("success", "Whether the function succeeded. False also if its result is unknown."),
    SCHEDULE,
    DUE_TIME,
    SCHEDULE_METADATA,
];

const SCHEDULE: Field = ("schedule", "The name of the schedule. Absent unless one caused the run.");
const DUE_TIME: Field =
    ("due_ms", "The time at which the scheduled run was due, in Unix milliseconds.");
const SCHEDULE_METADATA: Field = ("metadata", "The schedule's `metadata`. Absent if it has none.");

/// The fields of the events about a freeze.
const FREEZE_FIELDS: &[(&str, &str)] = &[
    ("minions", "The ids of the minions that the change affects, if the scope is `minions`."),
    ("scope", "`minions`, `cluster`, or an object that names the `environment`."),
    ("blocks", "`all_runs`, `automatic_runs` or `new_revisions`."),
    ("user", "The operator who made the change, or null for an expiry or a restore."),
    ("frozen_by", "The operator who created the freeze, or null if a restore did."),
    ("reason", "The reason that the operator gave. Empty for a rollback or a restore."),
    ("until", "The cluster time at which the freeze expires, or null."),
];

/// The fields of the events about a machine.
const MACHINE_FIELDS: &[Field] = &[
    ("event", "Salt's description of the event, such as `created instance`."),
    ("name", "The name of the machine, which is also its minion id."),
    ("profile", "The profile of the machine."),
    ("provider", "The provider of the machine."),
    ("driver", "The provider's driver, such as `ec2`."),
    ("island", "The island of the machine, or null."),
    ("instance_id", "The provider's id of the instance, or null if it is not known."),
];

/// Every type of event that a master sends.
pub const EVENT_TYPES: BuildTable<EventType> = BuildTable::new("the table of event types", ROWS);

/// The rows of [`EVENT_TYPES`].
const ROWS: &[EventType] = &[
    EventType {
        tag: "salt/job/<jid>/new",
        salt_tag: Some("salt/job/<jid>/new"),
        source: Source::Log,
        description: "A job was submitted.",
        fields: &[
            JID,
            FUNCTION,
            ("arg", ARGUMENTS),
            ("kwarg", "The keyword arguments."),
            ("tgt", "The target expression, or the list of ids of a list target."),
            ("tgt_type", "The type of the target, such as `glob`."),
            ("minions", "The ids of the targeted minions."),
            ("missing", "An empty list, for compatibility with Salt."),
            SUBMITTER,
            TRACE,
        ],
    },
    EventType {
        tag: "salt/job/<jid>/ret/<id>",
        salt_tag: Some("salt/job/<jid>/ret/<id>"),
        source: Source::Log,
        description: "The cluster has stored a minion's return. If the job has already been \
                      deleted, the fields that come from the job and the return are null.",
        fields: &[
            JID,
            MINION,
            FUNCTION,
            ("fun_args", ARGUMENTS),
            ("return", "The value that the function returned."),
            ("success", "Whether the function succeeded."),
            ("retcode", "The exit code of the function, which is 0 on success."),
            ("interrupted", "Whether the minion crashed while it was running the job."),
            ("master", "The numeric id of the master that received the return."),
            SUBMITTER,
            ("cmd", "Always `_return`, as in Salt."),
            SCHEDULE,
            DUE_TIME,
            SCHEDULE_METADATA,
            (
                "arg",
                "The same as `fun_args`, without `__kwarg__`. Only a run of a minion's own \
                 schedule has this field and the next two. Such a run has no `new` event.",
            ),
            ("tgt", "The id of the minion."),
            ("tgt_type", "Always `glob`, as in Salt."),
            TRACE,
        ],
    },
    EventType {
        tag: "salt/job/<jid>/batch",
        salt_tag: None,
        source: Source::Log,
        description: "More minions of a batch job got a slot, and can now run the job.",
        fields: &[
            JID,
            ("minions", "The ids of the minions that got a slot."),
            ("held", "The number of minions that still wait for a slot."),
            ("running", "The number of minions that are running the job."),
        ],
    },
    EventType {
        tag: "salt/job/<jid>/paused",
        salt_tag: None,
        source: Source::Log,
        description: "A batch job was paused.",
        fields: &[JID, ("user", "The user or token that paused the job, or null.")],
    },
    EventType {
        tag: "salt/job/<jid>/resumed",
        salt_tag: None,
        source: Source::Log,
        description: "A paused batch job was resumed.",
        fields: &[JID, ("user", "The user or token that resumed the job, or null.")],
    },
    EventType {
        tag: "salt/job/<jid>/killed",
        salt_tag: None,
        source: Source::Log,
        description: "A job was killed.",
        fields: &[JID, ("user", "The user or token that killed the job, or null.")],
    },
    EventType {
        tag: "salt/job/<jid>/failhard",
        salt_tag: None,
        source: Source::Log,
        description: "A batch job with `failhard` was stopped, because a minion failed.",
        fields: &[JID, ("user", "Null, because the cluster stopped the job.")],
    },
    EventType {
        tag: "salt/job/<jid>/frozen",
        salt_tag: None,
        source: Source::Log,
        description: "The job of a rule was stopped, because its environment was frozen or rolled \
                      back.",
        fields: &[JID, ("user", "The user or token that froze the environment.")],
    },
    EventType {
        tag: "salt/job/<jid>/unordered",
        salt_tag: None,
        source: Source::Log,
        description: "The queued job of a rule was skipped, because the rule was changed to \
                      `ordered: false`.",
        fields: &[JID, ("user", "The user or token that changed the rule.")],
    },
    EventType {
        tag: "salt/job/<jid>/done",
        salt_tag: None,
        source: Source::Log,
        description: "A job has ended. Every targeted minion has returned or can no longer run \
                      the job.",
        fields: &[JID],
    },
    EventType {
        tag: "salt/key",
        salt_tag: Some("salt/key"),
        source: Source::Log,
        description: "A minion's key was accepted, rejected or deleted, or was found on two \
                      machines. A new key is reported by `salt/auth`.",
        fields: &[
            MINION,
            (
                "act",
                "`accept`, `reject`, `delete` or `cloned`. `cloned` means that two minion \
                 processes used the key at the same time.",
            ),
            ("result", "Always `true`, as in Salt."),
            PUBLIC_KEY,
            FINGERPRINT,
            DECIDER,
        ],
    },
    EventType {
        tag: "salt/auth",
        salt_tag: Some("salt/auth"),
        source: Source::Log,
        description: "A minion's key became pending, or was accepted, rejected or denied. The \
                      event is sent once for each change. Salt repeats it whenever the minion \
                      tries to connect.",
        fields: &[
            MINION,
            (
                "act",
                "`pend`, `accept`, `reject` or `denied`. `denied` means that the id already has \
                 another key.",
            ),
            ("result", "`false` for a rejected or denied key, and otherwise `true`."),
            PUBLIC_KEY,
            FINGERPRINT,
            DECIDER,
        ],
    },
    EventType {
        tag: "salt/minion/<id>/start",
        salt_tag: Some("salt/minion/<id>/start"),
        source: Source::Log,
        description: "A minion's service has started, its key is accepted, and it has reported \
                      its grains. The minion does not send the event again when it reconnects.",
        fields: &[
            MINION,
            ("data", "A sentence with the minion's id and the time."),
            ("grains", "The grains that the minion's `start_event_grains` lists, if any."),
            MINION_TAG,
            MINION_CMD,
            PRETAG,
        ],
    },
    EventType {
        tag: "salt/minion/<id>/invalid",
        salt_tag: None,
        source: Source::Log,
        description: "A minion has found schedules or beacons that are invalid, usually in its \
                      pillar, and does not run them. It sends the event again at each start.",
        fields: &[
            MINION,
            (
                "data",
                "A mapping with their `count`, and with the `kind`, `name` and `error` of the \
                 first 20 in `entries`.",
            ),
            MINION_TAG,
            MINION_CMD,
            PRETAG,
        ],
    },
    EventType {
        tag: "salt/beacon/<id>/<name>/<detail>",
        salt_tag: Some("salt/beacon/<id>/<name>/<detail>"),
        source: Source::Log,
        description: "The beacon `<name>` has reported something. `<detail>` may be empty or \
                      contain slashes. It depends on the beacon, as do the further fields.",
        fields: &[MINION],
    },
    EventType {
        tag: "salt/beacon/<id>/_error/<name>",
        salt_tag: None,
        source: Source::Log,
        description: "A beacon has begun to fail, or fails in a new way. A minion sends this \
                      event at most once a minute for each beacon.",
        fields: &[MINION, ("beacon", "The beacon's name."), ("error", "The reason.")],
    },
    EventType {
        tag: "salt/beacon/<id>/_dropped",
        salt_tag: None,
        source: Source::Log,
        description: "A minion has dropped its oldest beacon events, because too many were waiting \
                      to be sent.",
        fields: &[MINION, ("dropped", "The number of dropped events.")],
    },
    EventType {
        tag: "salt/state_result/<jid>/<id>/<name>",
        salt_tag: Some("salt/state_result/<jid>/<id>/<name>"),
        source: Source::Log,
        description: "A state with `fire_event` has finished. `<name>` is the state's name or the \
                      value of `fire_event`, and may contain slashes.",
        fields: &[
            MINION,
            JID,
            ("data", "A mapping with the state's result in `ret`."),
            MINION_TAG,
            MINION_CMD,
            PRETAG,
        ],
    },
    EventType {
        tag: "salt/job/<jid>/prog/<id>/<number>",
        salt_tag: Some("salt/job/<jid>/prog/<id>/<number>"),
        source: Source::Log,
        description: "A state has finished in a run with `state_events`.",
        fields: &[
            MINION,
            JID,
            ("data", "The state's result in `ret`, and the number of states in `len`."),
            MINION_TAG,
            MINION_CMD,
            PRETAG,
        ],
    },
    EventType {
        tag: "salt/minion/<id>/refresh",
        salt_tag: Some("minion/refresh/<id>"),
        source: Source::Log,
        description: "The cluster has stored a minion's grains.",
        fields: &[MINION],
    },
    EventType {
        tag: "salt/minion/<id>/security_updates",
        salt_tag: None,
        source: Source::Log,
        description: "A host without pending security updates has reported some, or a host with \
                      some has reported none. The minion counts as the sender.",
        fields: &[MINION, ("active", "Whether security updates are pending now.")],
    },
    EventType {
        tag: "salt/minion/<id>/reboot_needed",
        salt_tag: None,
        source: Source::Log,
        description: "A host has reported that it needs a reboot, or that it no longer does. The \
                      minion counts as the sender.",
        fields: &[MINION, ("active", "Whether the host needs a reboot now.")],
    },
    EventType {
        tag: "salt/minion/connected",
        salt_tag: None,
        source: Source::Master,
        description: "Minions connected. One event lists at most 500 minions.",
        fields: &[("minions", "A list with the `id` of each minion and the name of its `master`.")],
    },
    EventType {
        tag: "salt/minion/disconnected",
        salt_tag: None,
        source: Source::Master,
        description: "Minions disconnected. One event lists at most 500 minions.",
        fields: &[(
            "minions",
            "A list with the `id` of each minion and the name of its former `master`.",
        )],
    },
    EventType {
        tag: "salt/minion/moved",
        salt_tag: None,
        source: Source::Master,
        description: "Minions moved to another master. One event lists at most 500 minions.",
        fields: &[(
            "minions",
            "A list with the `id` of each minion, and the names of its old master (`from`) and its \
             new master (`to`).",
        )],
    },
    EventType {
        tag: "salt/presence/change",
        salt_tag: Some("salt/presence/change"),
        source: Source::Master,
        description: "Minions connected or disconnected. Minions that only moved to another \
                      master are not listed. With `presence_events`, this event comes from the \
                      log instead, once a minion has stayed changed for 30 seconds, and rules can \
                      react to it.",
        fields: &[
            ("new", "The ids of the minions that connected."),
            ("lost", "The ids of the minions that disconnected."),
        ],
    },
    EventType {
        tag: "salt/run/<jid>/new",
        salt_tag: Some("salt/run/<jid>/new"),
        source: Source::Log,
        description: "A runner was called. One that only reads sends no events if it answers its \
                      caller directly.",
        fields: RUNNER_NEW_FIELDS,
    },
    EventType {
        tag: "salt/run/<jid>/ret",
        salt_tag: Some("salt/run/<jid>/ret"),
        source: Source::Log,
        description: "A runner call has ended.",
        fields: RUNNER_RET_FIELDS,
    },
    EventType {
        tag: "salt/wheel/<jid>/new",
        salt_tag: Some("salt/wheel/<jid>/new"),
        source: Source::Log,
        description: "A wheel function was called. One that only reads sends no events if it \
                      answers its caller directly.",
        fields: RUNNER_NEW_FIELDS,
    },
    EventType {
        tag: "salt/wheel/<jid>/ret",
        salt_tag: Some("salt/wheel/<jid>/ret"),
        source: Source::Log,
        description: "A wheel function has changed minion keys.",
        fields: RUNNER_RET_FIELDS,
    },
    EventType {
        tag: "salt/reactor/<name>/due",
        salt_tag: None,
        source: Source::Log,
        description: "A `when` or an `after` of a rule with phases has become due. The rule reacts \
                      to this event by changing its phase.",
        fields: &[
            ("from", "The current phase."),
            ("to", "The phase that the transition leads to."),
            ("transition", "The position of the transition in its phase, counted from 0."),
            ("since", "The time at which the current phase began, in microseconds since 1970."),
        ],
    },
    EventType {
        tag: "salt/reactor/<name>/phase",
        salt_tag: None,
        source: Source::Log,
        description: "A rule with phases has changed its phase.",
        fields: &[("from", "The former phase."), ("to", "The new phase.")],
    },
    EventType {
        tag: "salt/mine/<id>",
        salt_tag: None,
        source: Source::Log,
        description: "A minion updated its data in the mine.",
        fields: &[
            MINION,
            ("functions", "The names of the mine functions whose values were stored."),
        ],
    },
    EventType {
        tag: "salt/fileserver/<tree>/update",
        salt_tag: Some("salt/fileserver/<backend>/update"),
        source: Source::Log,
        description: "An environment of files or pillar changed or was removed, or a minion \
                      binary was uploaded or removed.",
        fields: &[
            ("tree", "`files`, `pillar`, `reactor` or `binaries`."),
            ("saltenv", "The name of the environment, or the SHA-256 of the binary."),
            (
                "commit",
                "The git commit of the current revision, or null if the environment was removed.",
            ),
        ],
    },
    EventType {
        tag: "salt/fileserver/<tree>/staged",
        salt_tag: None,
        source: Source::Log,
        description: "A new revision was staged in a protected environment. Its promotion sends \
                      `salt/fileserver/<tree>/update`.",
        fields: &[
            ("tree", "`files` or `pillar`."),
            ("saltenv", "The name of the environment."),
            ("commit", "The git commit of the staged revision."),
        ],
    },
    EventType {
        tag: "salt/cloud/<name>/creating",
        salt_tag: Some("salt/cloud/<name>/creating"),
        source: Source::Log,
        description: "The cluster has claimed the name of a new machine.",
        fields: MACHINE_FIELDS,
    },
    EventType {
        tag: "salt/cloud/<name>/requesting",
        salt_tag: Some("salt/cloud/<name>/requesting"),
        source: Source::Log,
        description: "A cloud minion is about to ask the provider for the machine.",
        fields: MACHINE_FIELDS,
    },
    EventType {
        tag: "salt/cloud/<name>/created",
        salt_tag: Some("salt/cloud/<name>/created"),
        source: Source::Log,
        description: "The provider has created the machine. Its minion may not have enrolled yet.",
        fields: MACHINE_FIELDS,
    },
    EventType {
        tag: "salt/cloud/<name>/destroying",
        salt_tag: Some("salt/cloud/<name>/destroying"),
        source: Source::Log,
        description: "A cloud minion is about to ask the provider to destroy the machine. The \
                      event repeats if the destruction fails and is requested again.",
        fields: MACHINE_FIELDS,
    },
    EventType {
        tag: "salt/cloud/<name>/destroyed",
        salt_tag: Some("salt/cloud/<name>/destroyed"),
        source: Source::Log,
        description: "The machine is destroyed, and its key is deleted. The event is also sent if \
                      the machine had no instance.",
        fields: MACHINE_FIELDS,
    },
    EventType {
        tag: "salt/freeze/started",
        salt_tag: None,
        source: Source::Log,
        description: "An operator froze minions or an environment, or a restore froze the cluster. \
                      The freeze of a rollout has only the rollout's events.",
        fields: FREEZE_FIELDS,
    },
    EventType {
        tag: "salt/freeze/lifted",
        salt_tag: None,
        source: Source::Log,
        description: "An operator lifted a freeze. Another one may still cover the same minions.",
        fields: FREEZE_FIELDS,
    },
    EventType {
        tag: "salt/freeze/expired",
        salt_tag: None,
        source: Source::Log,
        description: "A freeze reached the end of its duration.",
        fields: FREEZE_FIELDS,
    },
    EventType {
        tag: "saltern/rollout/<id>/<change>",
        salt_tag: None,
        source: Source::Log,
        description: "A rollout has changed. `<change>` is `started`, `wave`, `minion_lost`, \
                      `awaiting_approval`, `approved`, `paused`, `resumed`, `stopping`, \
                      `rolling_back` or `unfrozen`, or else the status with which the rollout has \
                      ended: `succeeded`, `stopped`, `rolled_back`, `rollback_failed` or `killed`.",
        fields: &[
            ("rollout", "The id of the rollout."),
            ("plan", "The id of the plan that the rollout applies."),
            ("status", "The status of the rollout after the change."),
            ("wave", "The number of the current wave. The first one is 1."),
            ("failed", "The number of minions that count against the failure budget."),
            ("budget", "The number of failed minions at which the rollout stops."),
            ("skipped", "The number of minions that were left out so far, and lack the change."),
            ("reason", "The reason why the rollout has stopped, or null."),
            ("user", "The operator who made the change, or null."),
        ],
    },
    EventType {
        tag: "salt/master/<name>",
        salt_tag: None,
        source: Source::Log,
        description: "The master list changed. One event is sent for every master in the list. \
                      The same tag reports that a master has quarantined itself, which means that \
                      it stopped serving because it cannot trust its data. That event is not in \
                      the Raft log, and has only `id`, `name` and `quarantined`.",
        fields: &[
            ("id", "The numeric id of the master."),
            ("name", "The name of the master."),
            ("state", "`joining`, `active` or `draining`."),
            ("region", "The region of the master."),
            ("zone", "The zone of the master."),
            ("master_list", "The generation and the version of the master list, as two numbers."),
            ("quarantined", "The reason for the quarantine. Other events do not have this field."),
        ],
    },
    EventType {
        tag: "salt/config",
        salt_tag: None,
        source: Source::Log,
        description: "A cluster setting changed.",
        fields: &[("settings", "The settings that changed, with their new values.")],
    },
    EventType {
        tag: "salt/netapi/hook/<name>",
        salt_tag: Some("salt/netapi/hook/<path>"),
        source: Source::Log,
        description: "A webhook received a request. This is the default tag. A webhook can have \
                      another prefix, and the rest of the request's path is appended to it.",
        fields: &[
            ("post", "The body, if it is JSON or a form. Otherwise an empty mapping."),
            ("body", "The body as text, if it is neither JSON nor a form. Otherwise empty."),
            ("get", "The parameters in the URL."),
            ("headers", "The request's headers, without those that can carry credentials."),
        ],
    },
    EventType {
        tag: "salt/gap",
        salt_tag: None,
        source: Source::Master,
        description: "The client asked for events that the cluster has already deleted, because of \
                      `keep_events_seconds` or `keep_events_bytes`. The stream continues after \
                      the gap.",
        fields: &[
            ("after", "The id of the last event before the gap."),
            ("upto", "The last log index whose events are missing."),
            ("remedy", "Advice on how to catch up."),
        ],
    },
    EventType {
        tag: "salt/lag",
        salt_tag: None,
        source: Source::Master,
        description: "The client read too slowly, and missed events that are not in the Raft log.",
        fields: &[("missed", "The number of missed messages.")],
    },
    EventType {
        tag: "saltern/notice/quorum_lost",
        salt_tag: None,
        source: Source::Master,
        description: "This master lost contact with the majority of the voters.",
        fields: &[NOTICE_KIND, THIS_MASTER],
    },
    EventType {
        tag: "saltern/notice/quorum_regained",
        salt_tag: None,
        source: Source::Master,
        description: "This master is in contact with the majority of the voters again.",
        fields: &[NOTICE_KIND, THIS_MASTER],
    },
    EventType {
        tag: "saltern/notice/zmtp_proxy",
        salt_tag: None,
        source: Source::Master,
        description: "This master refused or closed a connection on one of its ports for minions. \
                      The event is sent at most once a minute for each address.",
        fields: &[
            NOTICE_KIND,
            ("who", "The IP address of the peer."),
            ("port", "The master's port."),
            ("reason", "The limit or rule that the peer broke, such as `oversized`."),
            ("count", "How often it happened."),
            SUPPRESSED,
        ],
    },
    // This pattern also matches the notices above, so it must come after them.
    EventType {
        tag: "saltern/notice/<reason>",
        salt_tag: None,
        source: Source::Master,
        description: "This master rejected or slowed down a minion, an API client or another \
                      master. `<reason>` is the label `reason` of the metric \
                      `saltern_rejections_total`, such as `session_rate` for a minion that sends \
                      too many messages. The event is sent at most once a minute for each reason \
                      and source.",
        fields: &[
            NOTICE_KIND,
            ("who", "The source, such as the id of a minion or an IP address."),
            SUPPRESSED,
        ],
    },
];

/// Returns whether [`EVENT_TYPES`] describes the tag of `event` and every field of its data. An
/// event with a tag of the sender's own choice needs no description.
pub fn is_documented(event: &Event) -> bool {
    // A minion can be allowed any tag, and can add fields of its own.
    let is_own = event.data["cmd"] == "_minion_event" || event.tag.starts_with("salt/beacon/");
    if matches!(event.origin, Origin::Minion(_)) && is_own {
        return true;
    }
    if !event.origin.is_cluster() && check_custom_tag(&event.tag).is_ok() {
        return true;
    }

    // The name of a rule may contain slashes, but stands for one segment of a tag.
    let mut tag = event.tag.clone();
    if let Origin::Automation(rule) = &event.origin {
        tag = tag.replacen(&format!("salt/reactor/{rule}/"), "salt/reactor/name/", 1);
    }

    let Some(event_type) = EVENT_TYPES.iter().find(|known| tag_matches(known.tag, &tag)) else {
        return false;
    };

    let mut names = event.data.as_object().into_iter().flat_map(|fields| fields.keys());
    names.all(|name| name == STAMP_FIELD || event_type.fields.iter().any(|field| field.0 == name))
}

/// Returns whether `tag` matches `pattern`, in which a segment in angle brackets stands for any
/// segment.
pub fn tag_matches(pattern: &str, tag: &str) -> bool {
    let mut segments = pattern.split('/').zip(tag.split('/'));
    pattern.split('/').count() == tag.split('/').count()
        && segments.all(|(expected, actual)| expected.starts_with('<') || expected == actual)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_event_with_an_unknown_tag_or_field_is_not_documented() {
        for (tag, data, expected) in [
            ("salt/job/1/done", json!({ "jid": "1", "_stamp": 0 }), true),
            ("salt/job/1/done", json!({ "jid": "1", "colour": "red" }), false),
            ("salt/job/1/done/twice", json!({}), false),
        ] {
            let event = json!({ "tag": tag, "log_index": 1, "time": 0, "data": data });
            let event: Event = serde_json::from_value(event).expect("an event");

            assert_eq!(is_documented(&event), expected, "{event:?}");
        }
    }
}
