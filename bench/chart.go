package main

import (
	"fmt"
	"html"
	"math"
	"strings"
)

// The chart's layout, in pixels. The axis is logarithmic, and longer bars are cut at its ends.
const (
	chartWidth   = 900
	chartMargin  = 16
	chartOne     = 600 // the position of 1×
	chartDouble  = 48  // the distance from one ratio to its double
	chartLowest  = -3  // as a power of two
	chartHighest = 4
	chartTop     = 62
	barPitch     = 16
	linePadding  = 4
	headingPitch = 30
)

// chartStyle gives the chart its own background, so that it is legible even if the page's theme
// differs from the system's.
const chartStyle = `<style>
text { font: 13px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.heading { font-weight: 600 } .small { font-size: 12px } .tick { text-anchor: middle }
.paper { fill: #ffffff } .band { fill: #f3f5f7 } .grid { stroke: #d8dee4 } .one { stroke: #1f2328 }
.raw { fill: #0969da } .peer { fill: #d97706 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .paper { fill: #0d1117 } .band { fill: #161b22 } .grid { stroke: #30363d } .one { stroke: #e6edf3 }
  .raw { fill: #58a6ff } .peer { fill: #f0a640 }
}
</style>
`

// chart draws the ratios of the enqueue and consume tables as an SVG image.
func (p *page) chart() string {
	var bands, bars strings.Builder
	y := chartTop
	for _, section := range [][2]string{{enqueueSet, "Enqueue"}, {consumeSet, "Consume"}} {
		lines := p.lines[section[0]]
		if len(lines) == 0 {
			continue
		}
		y += headingPitch
		drawText(&bars, chartMargin, y-8, "heading", section[1])
		for i, l := range lines {
			height := max(1, len(l.references))*barPitch + 2*linePadding
			if i%2 == 0 {
				fmt.Fprintf(&bands, `<rect class="band" x="8" y="%d" width="%d" height="%d"/>`+"\n", y, chartWidth-16, height)
			}
			drawText(&bars, chartMargin, y+height/2+4, "", l.work)
			for j, r := range l.references {
				drawBar(&bars, y+linePadding+j*barPitch, l.settle.Median/r.Median, r)
			}
			y += height
		}
	}
	var svg strings.Builder
	const title = "Throughput of settle, relative to each alternative (longer to the right is better)"
	startChart(&svg, y+chartMargin, title)
	svg.WriteString(bands.String())
	drawText(&svg, chartMargin, 26, "heading", title)
	for i, key := range [][2]string{{"raw", "raw client"}, {"peer", "peer library"}} {
		x := chartMargin + i*100
		fmt.Fprintf(&svg, `<rect class="%s" x="%d" y="40" width="12" height="12"/>`+"\n", key[0], x)
		drawText(&svg, x+18, 50, "small", key[1])
	}
	for power := chartLowest; power <= chartHighest; power++ {
		x := chartOne + power*chartDouble
		class := "grid"
		label := fmt.Sprintf("%g×", math.Exp2(float64(power)))
		if power == 0 {
			class = "one"
		}
		fmt.Fprintf(&svg, `<line class="%s" x1="%d" x2="%[2]d" y1="%d" y2="%d"/>`+"\n", class, x, chartTop+headingPitch-6, y)
		drawText(&svg, x, chartTop+headingPitch-12, "small tick", label)
	}
	return svg.String() + bars.String() + "</svg>\n"
}

// startChart writes the opening tag, the title, the style and the background of a chart.
func startChart(w *strings.Builder, height int, title string) {
	fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img">`+"\n", chartWidth, height)
	fmt.Fprintf(w, "<title>%s</title>\n%s"+`<rect class="paper" width="100%%" height="100%%" rx="6"/>`+"\n", title, chartStyle)
}

// drawBar draws a bar from 1× to ratio, with its label on the right.
func drawBar(w *strings.Builder, y int, ratio float64, r reference) {
	end := chartOne + int(math.Round(chartDouble*min(max(math.Log2(ratio), chartLowest), chartHighest)))
	left := min(end, chartOne)
	right := max(end, chartOne)
	class := "raw"
	if r.role == rolePeer {
		class = "peer"
	}
	fmt.Fprintf(w, `<rect class="%s" x="%d" y="%d" width="%d" height="%d"/>`+"\n", class, left, y+2, max(right-left, 2), barPitch-4)
	drawText(w, right+6, y+barPitch-4, "small", ratioText(ratio)+" "+r.name)
}

func drawText(w *strings.Builder, x, y int, class, text string) {
	fmt.Fprintf(w, `<text class="%s" x="%d" y="%d">%s</text>`+"\n", class, x, y, html.EscapeString(text))
}
