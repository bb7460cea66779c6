// The ring, the nodes by zone, and the slots that are moving.

/** @import {Cluster, Member, NodeState, Overview, SlotRange} from "./api.mjs" */
import { get } from "./api.mjs";
import { element, h } from "./dom.mjs";
import { count, period, plural, size, sum } from "./format.mjs";
import { badge, card, facts, note, table } from "./parts.mjs";

const SLOTS = 16384;

/** The number of colours in style.css. */
const HUES = 8;

/** @type {import("./parts.mjs").View} */
export async function cluster() {
  const data = await get("cluster");
  return data instanceof Error ? data : (overview) => draw(data, overview);
}

/** @param {Cluster} cluster @param {Overview} overview */
function draw(cluster, { nodes, silent }) {
  const unreachable = new Set(silent.filter(({ reason }) => reason === "unreachable").map(({ node }) => node));
  const zones = [...Map.groupBy(cluster.members, ({ zone }) => (zone === null ? "Nodes" : `Zone ${zone}`))];
  const cards = zones
    .toSorted(([a], [b]) => a.localeCompare(b))
    .map(([zone, members]) =>
      card(
        zone,
        members.map((each) => member(each, cluster, unreachable.has(each.node), nodes[each.node])),
      ),
    );
  const settings = facts({
    Placement: cluster.placement,
    "Nodes per slot": count(cluster.copies),
    Epoch: count(cluster.epoch),
  });
  return h("div.split", h("div.stack", cards), h("div.stack", card("Ring", ring(cluster), settings), moves(cluster)));
}

/** @param {Member} member @param {Cluster} cluster @param {boolean} isUnreachable @param {NodeState} [state] */
function member({ node, address, standing, version, owned, replicated, syncing }, cluster, isUnreachable, state) {
  // Without a majority, the cluster cannot declare a node down.
  const isGone = isUnreachable && standing === "up";
  return element(
    `article.member.${hue(node, cluster)}`,
    { "aria-label": `Node ${node}` },
    h(
      "p.list",
      h("b", `Node ${node}`),
      h("code", address),
      isGone
        ? badge("error", "does not answer")
        : badge({ up: "good", down: "error", lost: "error" }[standing] ?? "warning", standing),
      standing === "up" && !isGone && !state && badge("warning", "no data"),
      state?.raft_role && badge(state.raft_role === "leader" ? "accent" : "plain", `Raft ${state.raft_role}`),
      state && state.groups + (state.queries ?? 0) > 0 && cluster.feed_leader === node && badge("accent", "feed leader"),
    ),
    facts({
      Slots: count(owned),
      "Replica slots": count(replicated),
      Receiving: syncing > 0 && count(syncing),
      Memory: state && size(state.memory_bytes),
      Clients: state && count(state.connections),
      Uptime: state && period(state.uptime_ms),
      Release: version,
    }),
  );
}

/** The outer ring shows each slot's owner, and the inner one the next owner of a moving slot. @param {Cluster} cluster */
function ring(cluster) {
  /** @param {string} kind @param {number} radius @param {Map<number | null | undefined, SlotRange[]>} byNode */
  const band = (kind, radius, byNode) =>
    [...byNode].map(
      ([node, ranges]) =>
        node !== undefined &&
        element(`path.${kind}.${hue(node, cluster)}`, { d: ranges.map((range) => arc(range, radius)).join("") }),
    );
  const owners = plural(cluster.members.filter(({ owned }) => owned > 0).length, "node");
  return element(
    "svg.ring",
    { viewBox: "-100 -100 200 200", role: "img", "aria-label": `${count(SLOTS)} slots on ${owners}` },
    band(
      "owner",
      88,
      Map.groupBy(cluster.ring, (range) => range.owner),
    ),
    band(
      "target",
      72,
      Map.groupBy(cluster.ring, (range) => range.moves_to),
    ),
    element("text.total", { y: 2 }, count(SLOTS)),
    element("text", { y: 18 }, `slots on ${owners}`),
  );
}

/** In two halves, because one arc cannot be a whole circle. @param {SlotRange} range @param {number} radius */
function arc({ first, last }, radius) {
  const angles = [first, (first + last + 1) / 2, last + 1].map((slot) => (2 * Math.PI * slot) / SLOTS);
  const points = angles.map(
    (angle) => `${(radius * Math.sin(angle)).toFixed(3)} ${(-radius * Math.cos(angle)).toFixed(3)}`,
  );
  return `M${points.join(`A${radius} ${radius} 0 0 1 `)}`;
}

/** @param {Cluster} cluster */
function moves({ ring, members }) {
  const routes = Map.groupBy(
    ring.filter((range) => range.moves_to !== undefined),
    (range) => `${range.owner} ${range.moves_to}`,
  );
  const syncing = sum(members, (member) => member.syncing);
  return card(
    "Moving slots",
    table([...routes.values()], "No slot is moving.", {
      From: ([{ owner }]) => (owner === null ? "no owner" : `Node ${owner}`),
      To: ([range]) => `Node ${range.moves_to}`,
      "#Slots": (ranges) => count(sum(ranges, ({ first, last }) => last - first + 1)),
    }),
    syncing > 0 && note(`${plural(syncing, "replica is", "replicas are")} being filled.`),
  );
}

/** @param {number | null} node @param {Cluster} cluster */
const hue = (node, { members }) =>
  node === null ? "error" : `hue${members.findIndex((it) => it.node === node) % HUES}`;
