//! The size and time limits of Saltern's protocols, with the reasons for their values. Every such
//! limit belongs in this module.

/// The maximum length of a minion id, in bytes. This is the limit for DNS names, which most ids
/// are.
pub const MINION_ID_BYTES_MAX: usize = 253;

/// The maximum size of a Noise message, in bytes, as set by the Noise specification (revision 34,
/// section 3).
pub const NOISE_MESSAGE_BYTES_MAX: usize = 65_535;

/// The maximum size of the plaintext in one Noise message, in bytes. This is
/// [`NOISE_MESSAGE_BYTES_MAX`] minus the 16-byte AES-GCM tag.
pub const NOISE_BODY_BYTES_MAX: usize = NOISE_MESSAGE_BYTES_MAX - 16;

/// The maximum size of a session message after its chunks are joined, in bytes. It fits one part of
/// a return with its envelope, the grains of one minion, or a master list.
pub const SESSION_MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// The maximum size of a session message from a minion whose key is not accepted, in bytes. The
/// longest one is an `Attach` with a full report of the agent, which has about 3 KiB.
pub const STRANGER_MESSAGE_BYTES_MAX: usize = 4000;

/// The padding of a probe and of its response, in bytes. It fills two packets on Ethernet, and
/// keeps a probe within [`STRANGER_MESSAGE_BYTES_MAX`].
pub const PROBE_PADDING_BYTES: usize = 3000;

/// The maximum size of a stock minion's sign-in, in bytes. With a key of 4,096 bits it has less
/// than 2 KiB, and the rest is for its `autosign_grains`.
pub const STOCK_SIGN_IN_BYTES_MAX: usize = 8 * 1024;

/// The maximum size of one part of a job return, in bytes. Splitting returns keeps Raft log entries
/// below [`LOG_ENTRY_BYTES_MAX`], so that a large return cannot delay a key revocation queued
/// behind it.
pub const RETURN_PART_BYTES_MAX: usize = 256 * 1024;

/// The maximum total size of one minion's return for one job, in bytes.
pub const RETURN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The factor by which the expanded size of a packed state run is divided, when it is counted
/// towards a window, a queue or a log entry. It bounds the work that these can hold.
pub const PACKED_RETURN_DISCOUNT: usize = 16;

/// The maximum expanded size of a packed state run, in bytes. It counts as one full part.
pub const PACKED_RETURN_BYTES_MAX: usize = PACKED_RETURN_DISCOUNT * RETURN_PART_BYTES_MAX;

/// The maximum size of the data that a master gathers or splits into one Raft log entry, in bytes.
/// An item that cannot be split, such as a cloud minion's listing, gets a larger entry to itself.
pub const LOG_ENTRY_BYTES_MAX: usize = 512 * 1024;

/// The size in bytes above which the leader refuses any proposal. An entry that fits into no
/// message between masters could never be committed, and neither could any entry after it.
pub const PROPOSAL_BYTES_MAX: usize = PEER_MESSAGE_BYTES_MAX - LOG_ENTRY_BYTES_MAX;

/// The maximum number of job returns in one Raft log entry. This is enough to amortise an fsync,
/// and few enough to apply in about a millisecond.
pub const RETURNS_PER_ENTRY_MAX: usize = 512;

/// The maximum total size of the job returns in one Raft log entry, in bytes.
pub const RETURN_BATCH_BYTES_MAX: usize = 256 * 1024;

/// The flow-control window for job returns, in bytes: the amount of unacknowledged returns that a
/// minion may send without first asking its master for permission to send more (credit).
///
/// It fits dozens of ordinary returns. The windows of 2,048 minions add up to half the capacity of
/// a master's queue of returns. If more minions fill that queue, the master refuses their returns,
/// and they send them again.
pub const RETURN_WINDOW_BYTES: usize = 16 * 1024;

/// The number of bytes added to the body of each return part when the size of returns is counted.
/// It accounts for the jid, the digest and the field names.
pub const RETURN_PART_OVERHEAD_BYTES: usize = 128;

/// The maximum size of a broadcast frame on the fan-out (port 4505) after encryption and signing,
/// in bytes.
pub const FANOUT_FRAME_BYTES_MAX: usize = 512 * 1024;

/// The maximum size of an encoded job (function, arguments and target expression), in bytes. The
/// job and its set of targeted minions must fit into one frame of the master's broadcast channel.
pub const JOB_BYTES_MAX: usize = 256 * 1024;

/// The maximum encoded size of the grains that one minion may report, in bytes.
pub const FACTS_BYTES_MAX: usize = 256 * 1024;

/// The maximum encoded size of one host's recorded answers to its templates, in bytes. It is enough
/// for more than a thousand short answers.
pub const TEMPLATE_ANSWERS_BYTES_MAX: usize = 64 * 1024;

/// The maximum encoded size of one host's last good runs, in bytes. It is enough for several
/// thousand SLS.
pub const LAST_GOOD_BYTES_MAX: usize = 128 * 1024;

/// The maximum number of one host's last good runs. Each may keep a revision of every environment
/// from being deleted.
pub const GOOD_RUNS_MAX: usize = 32;

/// The maximum number of revisions in all last good runs of one host. Masters hold them in memory.
pub const GOOD_REVISIONS_MAX: usize = 512;

/// The maximum number of packages, and also of updates, in one host's report. A server has about a
/// thousand, and a desktop with everything a few thousand.
pub const PACKAGES_MAX: usize = 20_000;

/// The maximum number of entries with one name in a list of packages. It allows for kernels and for
/// rpm's keys, and keeps one host from burying the others in a search for that name.
pub const PACKAGE_VERSIONS_MAX: usize = 200;

/// The maximum length of a package's name, architecture or version, in bytes. They are parts of a
/// file's name.
pub const PACKAGE_FIELD_BYTES_MAX: usize = FILE_NAME_BYTES_MAX;

/// The maximum size of the text of a list of packages, in bytes. It allows 100 bytes for each.
pub const PACKAGE_LIST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The maximum size of a deflated list of packages, in bytes. Two fit into a session message.
pub const PACKAGE_LIST_PACKED_BYTES_MAX: usize = 384 * 1024;

/// The maximum length of an error, a reason for a reboot or the name of a service in a report of
/// packages, in bytes. A list of hosts reads the error of each.
pub const PACKAGE_MESSAGE_BYTES_MAX: usize = 512;

/// The maximum number of reasons for a reboot in a report of packages. Any one of them is enough.
pub const REBOOT_REASONS_MAX: usize = 16;

/// The maximum number of outdated services in a report of packages. Few hosts run more.
pub const OUTDATED_SERVICES_MAX: usize = 200;

/// The minimum time between two stored reports of one host's packages, in milliseconds. Each may
/// put a new list into the log.
pub const PACKAGE_REPORT_INTERVAL_MS_MIN: u64 = 60 * 1000;

/// The maximum encoded size of one minion's mine value for one function, in bytes.
pub const MINE_VALUE_BYTES_MAX: usize = 256 * 1024;

/// The maximum nesting depth of arguments, grains and mine values, and the basis of
/// [`RETURN_DEPTH_MAX`]. It is half the depth that JSON parsers accept (128), because API responses
/// and events wrap these values in further levels.
pub const VALUE_DEPTH_MAX: usize = 64;

/// The maximum nesting depth of a job return. It exceeds [`VALUE_DEPTH_MAX`] because a function may
/// return its arguments wrapped in a structure of its own.
pub const RETURN_DEPTH_MAX: usize = VALUE_DEPTH_MAX + 16;

/// The maximum nesting depth of anything that enters the system. It fits the deepest return inside
/// the maps of a stock minion's request, and leaves 27 levels for the records that wrap a value.
pub const ENTRANCE_DEPTH_MAX: usize = 100;

/// The maximum nesting depth of a record or a response. It is the most that `serde_json` decodes.
pub const RECORD_DEPTH_MAX: usize = 127;

/// The maximum memory of the decoded values from a sender that is not authenticated, in bytes. It
/// fits a request to salt-api that lists thousands of minions.
pub const STRANGER_MEMORY_BYTES_MAX: usize = 1 << 20;

/// The maximum memory of the decoded values of one session message or API request, in bytes.
/// Ordinary data takes about ten times its length, so this is three times what the longest needs.
pub const MESSAGE_MEMORY_BYTES_MAX: usize = 32 << 20;

/// The maximum memory of the decoded values of one return, in bytes. The results of states take
/// between six and ten times their length, so the longest state run fits.
pub const RETURN_MEMORY_BYTES_MAX: usize = 12 * RETURN_BYTES_MAX;

/// The maximum memory of the decoded values of one record, in bytes. It fits the largest return
/// and the largest pillar, and any input of up to 1 MiB, such as a log entry.
pub const RECORD_MEMORY_BYTES_MAX: usize = 2 * RETURN_MEMORY_BYTES_MAX;

/// The maximum memory of the decoded values of a master's answer, in bytes. It fits any page of
/// 4 MiB, together with the largest return.
pub const ANSWER_MEMORY_BYTES_MAX: usize = 2 << 30;

/// The maximum length of a function name (`module.function`), in bytes.
pub const FUNCTION_NAME_BYTES_MAX: usize = 128;

/// The maximum length of a target expression, in bytes. It fits a `-L` list of a few thousand
/// minion ids.
pub const TARGET_BYTES_MAX: usize = 64 * 1024;

/// The maximum length of a single glob in a target, in bytes. It is four times the length of a
/// minion id, to allow for character sets and grain values.
pub const TARGET_GLOB_BYTES_MAX: usize = 1024;

/// The maximum number of steps that one request may spend on compiling and matching targets. With
/// 10,000 minions this is 5,000 steps per minion, enough for on the order of a hundred globs.
pub const TARGET_STEPS_MAX: u64 = 50_000_000;

/// The maximum memory for the compiled target of one request, in bytes. The longest possible list
/// of ids needs about a tenth of it.
pub const TARGET_MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum depth of parentheses in a compound target. It is limited because the parser is
/// recursive.
pub const TARGET_DEPTH_MAX: usize = 32;

/// The maximum size of all node groups together, as JSON, in bytes. Every state job carries them,
/// so they must leave room for its arguments within [`JOB_BYTES_MAX`].
pub const NODEGROUPS_BYTES_MAX: usize = 64 * 1024;

/// The maximum size of a message between two masters, in bytes. It fits many log entries of the
/// maximum size (an AppendEntries request carries several), or one chunk of a snapshot file.
pub const PEER_MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum size of a snapshot file chunk in one message, in bytes.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// The maximum size of the body of an HTTP API request, in bytes.
pub const API_BODY_BYTES_MAX: usize = 1024 * 1024;

/// The maximum length of the name of a token or a master, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// The maximum length of the name with which a user signs in, in bytes. It allows for long e-mail
/// addresses, and fits into an audit entry together with the name of the provider.
pub const USER_NAME_BYTES_MAX: usize = 200;

/// The maximum length of the name of an API caller, such as `ldap:operator1`, in bytes.
pub const ACTOR_NAME_BYTES_MAX: usize = "local:".len() + USER_NAME_BYTES_MAX;

/// The time allowed for a peer to complete its ZMTP greeting and the session handshake, in
/// milliseconds.
pub const HANDSHAKE_TIMEOUT_MS: u64 = 5_000;

/// The longest time between two pings that a minion may choose, in milliseconds. It bounds the time
/// for which a minion that hangs appears to be connected.
pub const PING_INTERVAL_MS_MAX: u64 = 120_000;

/// The maximum number of masters in a master list. Three or five of them are voters, and the rest
/// are learners at additional sites.
pub const MASTERS_MAX: usize = 32;

/// The maximum number of pending (unaccepted) keys that the cluster stores. It prevents an
/// unauthenticated peer from filling the disks.
pub const PENDING_KEYS_MAX: u32 = 10_000;

/// The maximum number of denied keys stored per minion id. This is enough to notice an
/// impersonation attempt, but too few to fill a disk.
pub const DENIED_KEYS_PER_ID_MAX: usize = 4;

/// The maximum number of jobs that may be open (waiting for returns) at the same time.
pub const OPEN_JOBS_MAX: u32 = 10_000;

/// The maximum number of files, and also of directories, in a revision of the file tree. It is
/// limited because masters and minions hold the listing in memory.
pub const TREE_FILES_MAX: usize = 100_000;

/// The maximum size of one file in a revision of the file tree, in bytes.
pub const FILE_BYTES_MAX: u64 = 1 << 30;

/// The maximum total size of the files in a revision of the file tree, in bytes.
pub const TREE_BYTES_MAX: u64 = 10 << 30;

/// The size of a master's git repository at which the master stops accepting pushes, in bytes.
pub const REPOSITORY_BYTES_MAX: u64 = 20 << 30;

/// The maximum size of a git object that is read into memory, in bytes. It fits a directory with
/// the maximum number of files and the longest file names.
pub const OBJECT_BYTES_MAX: u64 = 32 << 20;

/// The maximum number of components of a path in a revision. It is limited because tree walks are
/// recursive.
pub const TREE_DEPTH_MAX: usize = 64;

/// The maximum length of a path in a revision, in bytes. It leaves space for the prefix of a cache
/// directory within Linux's limit of 4,096 bytes.
pub const PATH_BYTES_MAX: usize = 1024;

/// The maximum length of a file name, in bytes, as on Linux.
pub const FILE_NAME_BYTES_MAX: usize = 255;

/// The maximum encoded size of one minion's pillar including its secrets, in bytes. It is limited
/// because the master and the minion each hold several copies in memory.
pub const PILLAR_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum size of the part of a pillar that is sent in one reply, in bytes.
pub const PILLAR_PART_BYTES_MAX: usize = 256 * 1024;

/// The maximum length of a path that a function reads from Vault, in bytes. Real paths are far
/// shorter, and the limit bounds the work of matching one against the rules.
pub const VAULT_PATH_BYTES_MAX: usize = 1024;

/// The maximum size of a secret that a function reads from Vault, in bytes of JSON. It fits into
/// one part of a pillar, and into the secrets that a minion stores for masking.
pub const VAULT_ENTRY_BYTES_MAX: usize = 128 * 1024;

/// The maximum number of secrets in a cluster. It is limited because every master holds them all in
/// memory.
pub const SECRETS_MAX: usize = 4096;

/// The number of former data keys that the masters keep, besides those that secrets use. A
/// sensitive value stays readable for this many changes of the cluster encryption key.
pub const FORMER_DATA_KEYS_MAX: usize = 1024;

/// The minimum length of a secret, in characters. Secrets are masked in every job return, and
/// masking a shorter string would garble unrelated text.
pub const SECRET_CHARS_MIN: usize = 8;

/// The maximum size of a secret, in bytes. It fits a private key with its certificate chain.
pub const SECRET_BYTES_MAX: usize = 32 * 1024;

/// The maximum number of labels on one minion.
pub const LABELS_MAX: usize = 64;

/// The maximum length of a label's name or value, and of a secret's name, in bytes.
pub const LABEL_BYTES_MAX: usize = 128;

/// The maximum amount of file content in one session message, in bytes. It is limited because pings
/// and jobs queue behind the message.
pub const FETCH_PART_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of git objects that a minion may request in one message. With paths of the
/// maximum length, the request is then as large as the largest response.
pub const OBJECTS_PER_READ_MAX: usize = 256;

/// The maximum size of the data of an event that a minion, an operator or a rule sends, in bytes of
/// JSON. Every master stores every event, and the reactor renders templates with it.
pub const EVENT_BYTES_MAX: usize = 64 * 1024;

/// The maximum length of an event's tag, in bytes. Every tag is matched against every rule.
pub const EVENT_TAG_BYTES_MAX: usize = 255;

/// The maximum number of series in the statistics of one host. Every master stores every value.
pub const SERIES_MAX: usize = 500;

/// The maximum length of a metric name or a label name in a host's statistics, in bytes.
pub const SERIES_NAME_BYTES_MAX: usize = 200;

/// The maximum number of labels on one series. VictoriaMetrics drops labels beyond 30, and the
/// masters add two.
pub const SERIES_LABELS_MAX: usize = 24;

/// The maximum size of one series with its name and all of its labels, in bytes.
pub const SERIES_BYTES_MAX: usize = 1024;

/// The maximum size of the names and labels of all series of one host, in bytes. It allows an
/// average of 260 bytes for each of [`SERIES_MAX`] series.
pub const SCHEMA_BYTES_MAX: usize = 128 * 1024;

/// The minimum time between two changes of a host's list of series, in milliseconds. Masters store
/// each list for as long as its rows, so a host with ever new names would fill their disks.
pub const SCHEMA_CHANGE_INTERVAL_MS_MIN: u64 = 10 * 60 * 1000;

/// The minimum time between two samples of a host's statistics, in milliseconds.
pub const STATISTICS_INTERVAL_MS_MIN: u64 = 10 * 1000;

/// The maximum time between two samples of a host's statistics, in milliseconds. Masters keep one
/// row for each half hour in the long term.
pub const STATISTICS_INTERVAL_MS_MAX: u64 = 30 * 60 * 1000;

/// The maximum number of rows in one report of statistics. It is an hour at the default interval.
pub const STATISTICS_ROWS_PER_REPORT_MAX: usize = 60;

/// The maximum number of schemas in one report of statistics. With its rows and problems, a report
/// then stays below [`SESSION_MESSAGE_BYTES_MAX`].
pub const STATISTICS_SCHEMAS_PER_REPORT_MAX: usize = 2;

/// The maximum number of failed sources of statistics that a minion reports.
pub const COLLECTOR_PROBLEMS_MAX: usize = 16;

/// The maximum length of the source, and also of the message, of a failed source of statistics, in
/// bytes. Masters hold the problems of every host in memory.
pub const COLLECTOR_PROBLEM_BYTES_MAX: usize = 400;

/// The maximum length of a selector of series, in bytes.
pub const SERIES_SELECTOR_BYTES_MAX: usize = 1024;
