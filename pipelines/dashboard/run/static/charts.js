// The charts, drawn by the ECharts in NiceGUI's wheel. A faint line has the peaks, and a strong one the means.
import { $, element } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";

// The library is large, and loads while the server reads the curves.
// biome-ignore lint/correctness/noUnresolvedImports: static_files.py serves it from NiceGUI's folder
const loading = import("../../echarts/index.js");
let echarts;
const SNAP_PX = 8;
const FEW_POINTS = 60;
export const number = (value) => String(Number(value.toPrecision(3)));
const tick = (value) => String(Number(value.toPrecision(6))); // they are round numbers, which can differ in a late digit
const percent = (value) => `${number(100 * value)} %`;
const SMALL = {
  samples_per_s: { title: "Throughput, samples a second" },
  data_wait_share: { title: "Time spent waiting for data", format: percent },
  memory_gib: { title: "Peak memory of the first rank, GiB" },
  mfu: { title: "Model FLOPs utilization", format: percent },
  grad_norm: { title: "Gradient norm", hasPeaks: true },
  learning_rate: { title: "Learning rate", format: (value) => (value ? value.toExponential(1) : "0") },
};
const charts = new Map();
const colour = (name) => getComputedStyle(document.body).getPropertyValue(`--${name}`).trim();
let actions = {}; // `choose(step)` and `zoom(first, last)`

export function setActions(given) {
  actions = given;
}

// `view` has the range of steps, the chosen `step`, the `interrupted` ones, and the name of the `other` run.
export async function drawCharts({ own, other }, view) {
  ({ echarts } = await loading);
  const loss = [
    ...peakLine(own.loss, "highest", "kept"),
    ...meanLine(own.loss, "training", "kept"),
    ...measured(own["held_out/loss"], "held-out", "filter"),
    ...measured(own["held_out_ema/loss"], "held-out, averaged weights", "threshold"),
    ...meanLine(other.loss, `${view.other}: training`, "gate"),
    ...measured(other["held_out/loss"], `${view.other}: held-out`, "by-hand"),
  ];
  const skipped = own.skipped?.peaks.map(([step]) => step) ?? [];
  draw($("loss"), loss, { ...view, skipped }, { peaks: own.loss?.peaks, isLog: $("log").checked, hasLegend: true });
  await new Promise((shown) => requestAnimationFrame(() => setTimeout(shown))); // the first screen waits for no other chart
  for (const [name, { title, format, hasPeaks }] of Object.entries(SMALL)) {
    const panel = $(`chart-${name}`) ?? addPanel(name, title);
    panel.hidden = !own[name] && !other[name];
    if (panel.hidden) continue;
    const lines = [
      ...peakLine(hasPeaks && own[name], "highest", "kept"),
      ...meanLine(own[name], SETTINGS.name, "kept"),
      ...meanLine(other[name], view.other, "gate"),
    ];
    draw(panel.lastChild, lines, view, { peaks: own[name]?.peaks, format });
  }
}

function addPanel(name, title) {
  const chart = element("div", { className: "chart", role: "img", ariaLabel: `${title}, by step` });
  const panel = element("section", { id: `chart-${name}`, className: "panel" }, element("h3", {}, title), chart);
  $("small-charts").append(panel);
  return panel;
}

function line(data, name, hue, more) {
  const showSymbol = data.length < 2;
  return [{ type: "line", name, data, color: colour(hue), symbol: "circle", showSymbol, emphasis: { disabled: true }, ...more }];
}
const meanLine = (curve, name, hue) => (curve ? line(curve.means, name, hue, { lineStyle: { width: 1.8 } }) : []);
const peakLine = (curve, name, hue) => (curve ? line(curve.peaks, name, hue, { lineStyle: { width: 1, opacity: 0.3 } }) : []);
const measured = (curve, name, hue) => (curve ? line(curve.peaks, name, hue, { showSymbol: curve.peaks.length < FEW_POINTS, symbolSize: 6, z: 3 }) : []);

function marks({ step, interrupted, skipped = [] }) {
  const mark = (hue, type, formatter) => (xAxis) => ({ xAxis, lineStyle: { color: colour(hue), type }, label: { formatter, color: colour(hue) } });
  const data = [...interrupted.map(mark("faint", "dashed", "")), ...skipped.map(mark("unscored", "dotted", ""))];
  if (step) data.push(mark("ink", "solid", "")(step));
  return { type: "line", data: [], markLine: { data, symbol: "none", silent: true } };
}

function draw(box, lines, view, { peaks = [], format = number, isLog = false, hasLegend = false }) {
  const state = charts.get(box) ?? addChart(box);
  Object.assign(state, { peaks, skipped: view.skipped ?? [] });
  const text = { color: colour("soft"), fontSize: 11 }, rule = { lineStyle: { color: colour("line") } };
  const names = lines.map((each) => each.name).filter((name) => name !== "highest");
  const values = lines.flatMap((each) => each.data.map(([, value]) => value));
  const scale = isLog && values.length && values.every((value) => value > 0) ? logScale(values) : { type: "value" };
  state.chart.setOption({
    animation: false,
    grid: { left: 52, right: 22, top: hasLegend ? 30 : 12, bottom: 22 },
    legend: { show: hasLegend, type: "scroll", top: 0, data: names, textStyle: text, itemWidth: 14, itemHeight: 8 },
    tooltip: { trigger: "axis", confine: true, formatter: ([{ axisValue }]) => tooltip(state, axisValue, lines, format), axisPointer: { snap: false } },
    brush: { toolbox: [], xAxisIndex: 0 },
    toolbox: { show: false },
    xAxis: { type: "value", min: view.first, max: view.last, minInterval: 1, axisLabel: { ...text, hideOverlap: true, showMaxLabel: false }, axisLine: rule, splitLine: { show: false } },
    yAxis: { ...scale, splitNumber: hasLegend ? 5 : 3, axisLabel: { ...text, formatter: format === number ? tick : format, showMinLabel: !scale.min, showMaxLabel: !scale.max }, axisLine: { show: false }, splitLine: rule },
    series: [...lines, marks(view)],
  }, { replaceMerge: ["series", "yAxis"] });
  if (matchMedia("(pointer: fine)").matches) { // a finger has to scroll the page
    state.chart.dispatchAction({ type: "takeGlobalCursor", key: "brush", brushOption: { brushType: "lineX" } });
  }
}

// By itself, the axis would reach to the next powers of ten.
function logScale(values) {
  const least = Math.min(...values), most = Math.max(...values);
  if (most / least < 4) return { type: "value", scale: true }; // it would have no tick, and look nearly the same
  return { type: "log", logBase: most / least > 100 ? 10 : 2, min: least / 1.05, max: most * 1.05 };
}

function addChart(box) {
  const chart = echarts.init(box), state = { chart };
  new ResizeObserver(() => chart.resize()).observe(box);
  chart.getZr().on("click", ({ offsetX, offsetY }) => {
    if (!chart.containPixel("grid", [offsetX, offsetY])) return;
    const step = stepNear(state, chart.convertFromPixel({ xAxisIndex: 0 }, offsetX));
    if (step) actions.choose(step);
  });
  chart.on("brushEnd", ({ areas }) => {
    chart.dispatchAction({ type: "brush", areas: [] });
    if (!areas.length || areas[0].range[1] - areas[0].range[0] < SNAP_PX) return;
    const [first, last] = areas[0].coordRange;
    actions.zoom(Math.floor(first), Math.ceil(last));
  });
  charts.set(box, state);
  return state;
}

// Who clicks near a spike means the spike, which can be narrower than a pixel.
function stepNear({ chart, peaks, skipped }, at) {
  const pixel = (step) => chart.convertToPixel({ xAxisIndex: 0 }, step);
  const isNear = (step) => Math.abs(pixel(step) - pixel(at)) <= SNAP_PX;
  const near = peaks.filter(([step]) => isNear(step)).sort((a, b) => b[1] - a[1]);
  return skipped.find(isNear) ?? (near[0] ?? nearest(peaks, at))?.[0];
}

const nearest = (points, at) => points.toSorted((a, b) => Math.abs(a[0] - at) - Math.abs(b[0] - at))[0];

function tooltip(state, at, lines, format) {
  const step = stepNear(state, at) ?? Math.round(at);
  const rows = lines.map(({ name, data, color }) => {
    const [itsStep, value] = nearest(data, step);
    const label = name === "highest" ? "this step" : name;
    const where = itsStep === step ? "" : ` (at ${itsStep})`;
    return element("div", {}, element("i", { className: "swatch", style: `background: ${color}` }), `${label}: ${format(value)}${where}`);
  });
  return element("div", {}, element("b", {}, `step ${step}${state.skipped.includes(step) ? ", skipped" : ""}`), ...rows);
}
