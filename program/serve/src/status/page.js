// Fetches status.json again and again, and shows it.

import { RATE, SECONDS, plot } from "./status-plot.js";
import { count, duration, make, number, show, size, time } from "./status-view.js";

const PAUSE_MS = 2000;
const TIMEOUT_MS = 10000;

const rates = { statements: "statements", commits: "commits", entries: "log entries" };
const showRates = plot("rates", rates, RATE);
const showLatency = plot("latency", { statement_median: "median", statement_p99: "p99", commit_p99: "commit p99" }, SECONDS);

const name = (text) => make("bdi", {}, text);
const badge = (tone, text) => make(`span.badge.${tone}`, {}, text);
const note = (...content) => make("p.note", {}, ...content);
/** A remedy has commands between backticks. */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? make("code", {}, part) : part));
const notice = ({ level, text, remedy }) => make(`div.notice.${level}`, {}, make("strong", {}, name(text)), withCode(remedy));
const tile = (label, value, detail, tone = "") =>
  make(`div.card.tile.${tone}`, {}, make("small", {}, label), make("strong", {}, value), make("small", {}, detail));
const sizeTile = (label, bytes, detail) => tile(label, bytes == null ? "–" : size(bytes), detail);

function showVerdict(tone, text, address) {
  show("verdict", badge(tone, text));
  document.title = `${text} · ${address ?? "dqlitepy"}`;
}

function verdict({ cluster, warnings }) {
  if (cluster && !cluster.leader) return ["critical", "No leader"];
  if (warnings.length) return [warnings[0].level, count(warnings.length, "warning")];
  return cluster ? ["good", "Healthy"] : ["", "Asking the members"];
}

function leaderTile(node, leader) {
  const term = node?.term ? `term ${number(node.term)}` : "";
  return tile("Leader", node && leader === node.address ? "this node" : make("bdi.address", {}, leader ?? "–"), term);
}

function votersTile(members) {
  const voters = members.filter((member) => member.role === "voter");
  if (!voters.length) return tile("Voters", "–", "not known without a leader");
  const able = voters.filter((member) => member.reachable && !member.doubt).length;
  const spare = able - Math.floor(voters.length / 2) - 1;
  const detail = spare < 0 ? "no majority" : spare === 0 ? "no further one may fail" : `${spare} may fail`;
  return tile("Voters", `${able} of ${voters.length}`, detail, spare < 0 ? "critical" : able < voters.length ? "warning" : "");
}

function lockTile(cluster) {
  if (!cluster?.knows_sessions) return tile("Write lock", "–", cluster?.leader ? "needs a member's certificate" : "");
  const lock = cluster.oldest_write_lock;
  if (!lock) return tile("Write lock", "free", "");
  return tile("Write lock", `session ${lock.session}`, [name(lock.database), `, for ${duration(Math.max(0.001, lock.seconds))}`]);
}

function backupTile(backup) {
  if (!backup) return tile("Backup", "not known", "no member makes one itself");
  return tile("Backup", backup.has_succeeded ? `${duration(Math.max(1, Math.round(backup.age_seconds)))} old` : "none yet", "continuous");
}

function summary({ node, cluster, databases, backup }) {
  const limit = node?.data_limit_bytes ? `, limit ${size(node.data_limit_bytes)}` : "";
  return [
    cluster && !cluster.leader
      ? tile("Leader", "none", "no statement can run", "critical")
      : leaderTile(node, cluster?.leader),
    votersTile(cluster?.members ?? []),
    tile("Data", size(databases.bytes), count(databases.count, "database") + limit),
    cluster?.files && tile("Replicated files", size(cluster.files.bytes), count(cluster.files.count, "file")),
    lockTile(cluster),
    backupTile(backup ?? cluster?.backup),
    node && sizeTile("Memory of this node", node.memory_bytes, node.memory_limit_bytes ? `limit ${size(node.memory_limit_bytes)}` : "no limit"),
    node && sizeTile("Free disk of this node", node.disk_free_bytes, node.disk_size_bytes ? `of ${size(node.disk_size_bytes)}` : ""),
  ];
}

function state(member, { member_faults, unreachable_since }) {
  const [fault, since] = [member_faults[member.address], unreachable_since[member.address]];
  if (!member.reachable) return [badge("critical", "unreachable"), make("small", {}, ` at least since ${time(since)}`)];
  if (fault) return badge("warning", member.leader ? `leader, ${fault}` : fault);
  return member.leader ? badge("series-0", "leader") : badge("good", "reachable");
}

function programState({ hosts }, address) {
  const host = hosts.find((it) => it.address === address);
  if (!host) return null;
  const tone = { running: "good", starting: "warning", failing: "critical" }[host.state];
  return [tone ? badge(tone, host.state) : host.state, host.restarts > 0 && make("small", {}, ` ${count(host.restarts, "restart")}`)];
}

function programSummary({ one_instance, active, restarts }) {
  return `program on ${one_instance ? (active ?? "no host") : "all hosts"}, ${count(restarts, "restart")}`;
}

function members({ node, cluster, program }) {
  if (!cluster) return note("Asking the members…");
  const columns = {
    Address: (it) => [name(it.address), it.address === node?.address && make("small", {}, " this node")],
    State: (it) => state(it, cluster),
    ...(program && { Program: (it) => programState(program, it.address) }),
    Role: (it) => it.role,
    Lag: (it) => (it.behind == null || it.role === "spare" ? null : count(it.behind, "entry", "entries")),
    Response: (it) => (it.response_ms == null ? null : `${number(it.response_ms)} ms`),
    Storage: (it) => it.storage?.mode,
    Version: (it) => it.version,
    TLS: (it) => it.tls,
  };
  const cells = (member) => Object.entries(columns).map(([label, cell]) => make("td", { "data-label": label }, cell(member) ?? "–"));
  return make(
    "table",
    {},
    make("thead", {}, make("tr", {}, Object.keys(columns).map((label) => make("th", { scope: "col" }, label)))),
    make("tbody", {}, cluster.members.map((member) => make("tr", {}, cells(member)))),
  );
}

function row(label, detail, ...rest) {
  return make("div.row", {}, make("div.split", {}, name(label), make("span.muted", {}, detail)), ...rest);
}

function databases({ count: all, largest }) {
  if (!all) return note("There are no databases.");
  const bar = (bytes) => make("div.bar", {}, make("div", { style: { width: `${(100 * bytes) / (largest[0].bytes || 1)}%` } }));
  const rows = largest.map((database) => row(database.path ?? database.name, size(database.bytes), bar(database.bytes)));
  return [...rows, all > largest.length && note(`and ${number(all - largest.length)} smaller ones`)];
}

function timeline(database, from, to) {
  const percent = (milliseconds) => `${(100 * milliseconds) / Math.max(1, to - from)}%`;
  const spans = (kind, label, periods) =>
    periods.map(([start, end]) =>
      make(kind, { title: `${label}: ${time(start)} to ${time(end)}`, style: { left: percent(start - from), width: percent(end - start) } }),
    );
  const gap = database.gaps.at(-1);
  const facts = [database.is_deleted && "deleted", database.gaps.length ? count(database.gaps.length, "gap") : "no gap"];
  return row(
    database.path ?? database.name,
    facts.filter(Boolean).join(", "),
    make(
      "div.bar.timeline",
      {},
      spans("div.good", "restorable", database.restorable),
      spans("div.warning.gap", "gap", database.gaps),
      spans("div.critical", "damaged", database.damaged),
    ),
    gap && make("small", {}, `Last gap: ${duration((gap[1] - gap[0]) / 1000)} from ${time(gap[0])}`),
  );
}

function backups({ backup, cluster }) {
  if (!backup && cluster?.backup) return note(withCode("The page of a member with `--backup` shows them, and so does `dqlitepy backup --list STORE`."));
  if (!backup) {
    const unknown = "This page cannot see a separate `dqlitepy backup --follow`. Check its store with `dqlitepy status --check --backup STORE`.";
    return note(withCode(`${unknown} Replication is not a backup: it copies a mistaken DELETE too.`));
  }
  const store = backup.store;
  if (!store) return note("Listing the store…");
  if (!store.is_listed) return note("The store cannot be listed.");
  if (!store.databases.length) return note("The store has no backup of this cluster yet.");
  const times = store.databases.flatMap((database) => [...database.restorable, ...database.damaged].flat());
  const [from, to] = [Math.min(store.listed_at, ...times), Math.max(store.listed_at, ...times)];
  const kinds = { "good": "restorable", "warning.missing": "gap", "critical": "damaged" };
  return [
    make("div.legend", {}, Object.entries(kinds).map(([kind, label]) => make(`span.${kind}`, {}, label))),
    ...store.databases.map((database) => timeline(database, from, to)),
    make("div.split.note", {}, make("span", {}, time(from)), make("span", {}, time(to))),
    store.count > store.databases.length && note(withCode(`\`dqlitepy backup --list\` shows all ${store.count} databases.`)),
  ];
}

function render(status) {
  const { node, cluster, history } = status;
  showVerdict(...verdict(status), node?.address);
  show("address", node && name(node.address));
  document.getElementById("probes").hidden = !node;
  const program = status.program && programSummary(status.program);
  show("about", [node && `version ${node.version}`, cluster?.cluster_id && `cluster ${cluster.cluster_id}`, program].filter(Boolean).join(" · "));
  show("warnings", status.warnings.map(notice));
  show("summary", summary(status));
  show("members", members(status));
  const hasProgram = status.databases.has_folder;
  rates.statements = hasProgram ? "requests" : "statements";
  const notes = [
    hasProgram && "The program of dqlitepy run executes its SQL itself. Requests are its locks and commits, and other clients' statements.",
    status.uncounted.length && `Without ${status.uncounted.join(", ")}, whose metrics are not available.`,
  ];
  showRates(history, notes.filter(Boolean).join(" ") || null);
  showLatency(history, !history.some((point) => point.statements || point.commits) && `No ${rates.statements} have run in this time.`);
  show("databases", databases(status.databases));
  show("backup", backups(status));
}

async function fetchStatus() {
  try {
    const answer = await fetch("status.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    return answer.ok ? await answer.json() : null;
  } catch {
    return null;
  }
}

let last = null;

async function update() {
  // Each request makes the node ask all members, which a hidden page does not need.
  if (document.hidden && last) return;
  const status = await fetchStatus();
  if (status) {
    last = { address: status.node?.address, at: Date.now() };
    show("offline");
    return render(status);
  }
  showVerdict("critical", "No answer", last?.address);
  const text = `${last && !last.address ? "dqlitepy status --http" : "This node"} does not answer.${last ? ` The page shows its state at ${time(last.at)}.` : ""}`;
  show("offline", notice({ level: "critical", text, remedy: "Open the page of another member, or run `dqlitepy status`. This page keeps trying." }));
}

(function repeat() {
  update().finally(() => setTimeout(repeat, PAUSE_MS));
})();
