// All charts of the whole cluster.

import { LiveCharts, NODE_MEASURES } from "../charts.js";
import { Cluster } from "../cluster.js";
import { hint } from "../dom.js";

/** @param {import("../page.js").Page} page */
export function charts(page) {
  const note = hint(
    "A request counts at the node that received it. The figure above a chart is the latest sum of all nodes for requests, and the worst node for the rest.",
  );
  page.show("Charts", new LiveCharts(new Cluster(page), NODE_MEASURES).element, note);
}
