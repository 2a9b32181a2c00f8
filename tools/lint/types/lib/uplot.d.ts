// The page loads uPlot as a classic script, which defines a global.
declare const uPlot: typeof import("uplot");
