package main

import (
	"bytes"
	"fmt"
	"math"
)

// plotRegionCost draws each process's cost against the region's size as SVG. Both axes are logarithmic,
// so a cost that is proportional to the size rises by one grid line for each factor of ten.
func plotRegionCost(sizes []*regionResult, title string, value func(processCost) float64) []byte {
	const left, right, top, bottom = 50.0, 290.0, 35.0, 245.0
	colors := []string{"#d55e00", "#e69f00", "#0072b2", "#56b4e9", "#009e73", "#cc79a7", "#777777"}
	logValue := func(r *regionResult, process string) float64 {
		return math.Log10(max(0.001, value(r.steady.processes[process])))
	}
	low, high := math.Inf(1), math.Inf(-1)
	for _, r := range sizes {
		for _, process := range regionProcesses {
			v := logValue(r, process)
			low, high = min(low, math.Floor(v)), max(high, math.Floor(v)+1)
		}
	}
	first, last := float64(sizes[0].size.Instances), float64(sizes[len(sizes)-1].size.Instances)
	x := func(r *regionResult) float64 {
		return left + (right-left)*math.Log(float64(r.size.Instances)/first)/math.Log(last/first)
	}
	y := func(exponent float64) float64 { return bottom - (bottom-top)*(exponent-low)/(high-low) }

	var b bytes.Buffer
	add := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	add(`<svg xmlns="http://www.w3.org/2000/svg" width="410" height="285" font-family="sans-serif" font-size="11">`)
	add(`<rect width="410" height="285" fill="white"/><text x="%g" y="18" font-size="13">%s</text>`, left, title)
	for exponent := low; exponent <= high; exponent++ {
		add(`<path d="M%g %.1fH%g" stroke="#ddd"/><text x="%g" y="%.1f" text-anchor="end">%g</text>`, left, y(exponent), right, left-8, y(exponent)+4, math.Pow(10, exponent))
	}
	for _, r := range sizes {
		add(`<text x="%.1f" y="%g" text-anchor="middle">%d</text>`, x(r), bottom+16, r.size.Instances)
	}
	add(`<text x="%g" y="%g" text-anchor="middle">instances</text>`, (left+right)/2, bottom+32)
	for i, process := range regionProcesses {
		points := ""
		for _, r := range sizes {
			points += fmt.Sprintf("%.1f,%.1f ", x(r), y(logValue(r, process)))
			add(`<circle cx="%.1f" cy="%.1f" r="2.5" fill="%s"/>`, x(r), y(logValue(r, process)), colors[i])
		}
		add(`<polyline points="%s" fill="none" stroke="%s" stroke-width="1.5"/>`, points, colors[i])
		add(`<text x="%g" y="%g" fill="%s">● %s</text>`, right+16, top+10+18*float64(i), colors[i], process)
	}
	add(`</svg>`)
	return b.Bytes()
}
