// Selects the view from the URL, and polls the node for its data.

import { adviceText, isChinese, recordReasons, reported, summaryText, switchLanguage, t, translateDocument } from "./language.js";
import * as messages from "./messages.js";
import { STATES, drawCluster, drawDrill, drawOverview, drawWorst, drillStamp, pageOf, pageOfGroup, stateName } from "./overview.js";
import { byId, capitalized, commandLine, copyable, h, note, prose, quoted, show, time, urlOf } from "./parts.js";
import { ownLabel } from "./pictures.js";
import * as tables from "./tables.js";
import { tracking } from "./tracking.js";

// The first view that matches the URL's parameters is shown, or else the overview. A list of
// messages is loaded once, so that it does not move while it is read.
const VIEWS = [
  {
    matches: ({ topic, id }) => topic && id,
    path: "tracking", tab: "topics", draw: tracking, isStatic: true,
  },
  {
    matches: ({ topic, queue, key, tag }) => topic && queue && (key || tag),
    path: "matches", tab: "topics", query: withTime, draw: messages.matches, isStatic: true,
  },
  { matches: it => it.key, path: "messages", query: it => ({ q: it.key }), draw: messages.search, isStatic: true },
  { matches: it => it.topic && it.queue, path: "queue", tab: "topics", query: withTime, draw: messages.queue, isStatic: true },
  { matches: it => it.topic, path: "topic", tab: "topics", draw: tables.topic },
  { matches: it => it.group, path: "group", tab: "groups", draw: tables.group },
  { matches: it => it.view === "topics", path: "topics", tab: "topics", draw: tables.topics },
  { matches: it => it.view === "groups", path: "groups", tab: "groups", draw: tables.groups },
];
const TABS = { "": t("Overview"), topics: t("Topics"), groups: t("Consumer groups") };

// The URL's parameters and their view, and the latest responses about this broker group, the other
// broker groups and the consumer groups.
let params, view, last, listing = {}, consumers = {};
const ownName = () => (last ? ownLabel(last.group) : t("this node"));

// Converts the times to Unix milliseconds. `until` includes its whole second.
function withTime({ time, until, ...rest }) {
  return { ...rest, time: time && Date.parse(time), until: until && Date.parse(until) + 999 };
}

// Returns a function that fetches and renders. `request` returns the path and its parameters, or
// nothing if no request is needed. Only the latest request's response is used.
function fetcher(request, draw, failed) {
  let turns = 0;
  return async () => {
    const [turn, [path, query = {}]] = [++turns, request() || []];
    if (!path) return;
    try {
      const reply = await fetch(`page/${path}${urlOf(query).replace("./", "")}`, {
        headers: { accept: "application/json" },
        signal: AbortSignal.timeout(path === "now" ? 4000 : 20000),
      });
      const answer = await reply.json();
      if (!reply.ok) throw new Error(reported(answer), { cause: "response" });
      if (turn === turns) draw(answer);
    } catch (error) {
      if (turn === turns) failed(error);
    }
  };
}

async function every(ms, ask) {
  for (;;) {
    await new Promise(done => setTimeout(done, document.hidden ? 10 * ms : ms));
    await ask();
  }
}

const banner = (tone, word, first, ...more) => h(`div.banner.${tone}`, h("strong", word), h("div", h("p", first), h("div", more)));

// Offers the routine commands of an advice. Commands that accept a loss of messages, such as `recover`
// and `promote --alone`, stay in the text beside their conditions.
const commandsIn = ({ health, members }) => health.actions.map(({ code, values }) => [
  code === "promote" && copyable(`quorumlog promote ${quoted(values.file)}`),
  code === "end_maintenance" && copyable(commandLine(members, "maintenance end", [values.node])),
]);

function drawNow(now) {
  last = now;
  recordReasons(now.group);
  const { group, health, cluster, mode } = now.group;
  const others = listing.groups ?? [];
  const troubled = others.filter(other => other.state !== "healthy").map(other => `${other.group} ${stateName(other.state)}`);
  document.body.classList.remove("stale");
  document.title = [STATES[health.state], group, ...troubled].join(" · ");
  show("title", h("h1", t("Broker {0}", group)), note(t("cluster {0} · mode {1} · {2}, reported by {3}",
    cluster, reported(mode), time(now.now_ms), ownName())));
  const summary = others.length ? `${group}: ${summaryText(health)}` : capitalized(summaryText(health));
  // Differing settings need an action, although the group is healthy.
  const tone = health.state === "healthy" && health.actions.length ? "warn" : health.state;
  show("health", (!view || tone !== "healthy") && banner(tone, STATES[health.state], summary, prose(adviceText(health)), commandsIn(now.group)));
  if (view) return drawScope();
  drawCluster(now.group, listing);
  drawOverview(now);
  drawWorst(now, consumers);
}

// States that a view covers one broker group, and links to the same view in the other groups.
function drawScope() {
  const others = (listing.groups ?? []).map((other, at) => [at > 0 && ", ", pageOfGroup(other), other.state !== "healthy" && ` (${stateName(other.state)})`]);
  const isIncomplete = listing.error || listing.silent_name_servers?.length > 0;
  show("cluster", (others.length > 0 || isIncomplete) && h("p.note", t("This view covers only {0}. ", last.group.group),
    others.length > 0 && t("Open it in another broker group: {0}. ", others), isIncomplete && t("The list of broker groups may be incomplete.")));
}

function drawUnreachable(error) {
  document.body.classList.add("stale");
  document.title = t("Unreachable · {0}", last?.group.group ?? "quorumlog");
  const what = error.cause ? error.message : t("{0}, which serves this page, is unreachable", ownName());
  const pages = last?.group.members.filter(({ name, is_witness }) => name !== last.group.seen_from && !is_witness).map(({ address, report, label }) => pageOf(address, report?.web, reported(label)));
  const more = last && [
    t("The data shown is from {0}. ", time(last.now_ms)),
    t("The other nodes may be healthy: open the page of another node."),
    pages,
  ];
  show("health", banner("warn", t("? Unreachable"), what, more));
}

function redraw() {
  if (last && !document.body.classList.contains("stale")) drawNow(last);
}

function drawListing(answer) {
  listing = answer;
  redraw();
}

function drawConsumers(answer) {
  consumers = answer;
  redraw();
}

function drawView(answer) {
  show("problem");
  byId("view").classList.remove("outdated");
  show("view", view.draw(answer, params, ownName(), last?.group.members ?? [], last));
  const filter = byId("filter");
  if (filter && filter !== document.activeElement) filter.value = params.q ?? "";
}

function drawProblem(error) {
  byId("view").classList.add("outdated");
  show("problem", h("section.warn", h("b.toned", t("This view cannot be loaded: ")), error.message));
}

const askNow = fetcher(() => ["now"], drawNow, drawUnreachable);
const askCluster = fetcher(() => ["cluster"], drawListing, error => drawListing({ error: error.message }));
const askView = fetcher(() => view && [view.path, view.query?.(params) ?? params], drawView, drawProblem);
const askWorst = fetcher(() => !view && ["groups"], drawConsumers, error => drawConsumers({ error: error.message }));
const askDrill = fetcher(() => !view && ["drill", { q: drillStamp() }], answer => drawDrill(answer, params.drill),
  error => show("drill", note(t("The report cannot be shown: {0}", error.message))));

function readUrl() {
  params = Object.fromEntries(new URLSearchParams(location.search));
  view = VIEWS.find(one => one.matches(params));
}

// Shows the view that the URL names. With `keeps`, the old content remains until the new arrives.
function route(keeps) {
  readUrl();
  byId("key").value = view?.path === "messages" ? params.key : "";
  byId("overview").hidden = Boolean(view);
  const tab = ([name, text]) => h("a", { href: urlOf({ view: name }), "aria-current": name === (view ? view.tab : "") && "page" }, text);
  show("tabs", Object.entries(TABS).map(tab));
  show("problem");
  if (!keeps) show("view", view && note(t("Loading …")));
  redraw();
  askWorst();
  askDrill();
  askView();
}

function go(url) {
  history.pushState(null, "", url);
  scrollTo(0, 0);
  route();
}

function change(changes) {
  history.replaceState(null, "", urlOf({ ...params, ...changes }));
  route(true);
}

addEventListener("popstate", () => route());
addEventListener("click", event => {
  const target = event.target.closest("a");
  if (!target || target.origin !== location.origin || target.pathname !== location.pathname) return;
  if (event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  go(target.href);
});
// Browsers offer `navigator.clipboard` only over HTTPS and on localhost.
addEventListener("click", ({ target }) => {
  if (!target.matches(".copy")) return;
  getSelection().selectAllChildren(target.previousSibling);
  target.textContent = document.execCommand("copy") ? t("Copied") : t("Selected");
});
addEventListener("submit", event => {
  event.preventDefault();
  go(urlOf(Object.fromEntries([...new FormData(event.target)].map(([name, value]) => [name, value.trim()]))));
});
addEventListener("input", ({ target }) => {
  if (target.id === "filter") change({ q: target.value.trim(), page: null });
  if (target.id === "drills") change({ drill: target.selectedIndex });
});
addEventListener("keydown", event => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  byId("key").focus();
  byId("key").select();
});

translateDocument();
byId("language").textContent = isChinese ? "English" : "中文";
byId("language").addEventListener("click", switchLanguage);

// The views name the nodes, so the first of them waits for the group report.
readUrl();
askCluster().then(() => every(2000, askCluster));
await askNow();
route();
every(1000, askNow);
every(3000, () => (view ? view.isStatic || askView() : askWorst()));
every(5000, askDrill);
