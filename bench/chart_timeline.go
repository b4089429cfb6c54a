package main

import (
	"fmt"
	"strings"
)

// The timeline's layout, in pixels.
const (
	timelineLeft, timelineRight = 70, chartWidth - 30
	timelineTop, timelineBottom = 70, 330
	timelineHeight              = 380
)

// timeline draws the throughput of the open-transaction parts over time as an SVG image.
func (p *page) timeline() string {
	const title, gridStep = "Throughput while a writing transaction stays open", 2000
	top := float64(gridStep)
	for _, s := range p.timelines {
		for _, rate := range s.Values {
			for rate > top {
				top += gridStep
			}
		}
	}
	x := func(second float64) int {
		return timelineLeft + int((second+openWindow)*(timelineRight-timelineLeft)/(openWindow+openFor))
	}
	y := func(rate float64) int { return timelineBottom - int(rate/top*(timelineBottom-timelineTop)) }
	var svg strings.Builder
	startChart(&svg, timelineHeight, title)
	line := func(class string, x1, y1, x2, y2 int) {
		fmt.Fprintf(&svg, `<line class="%s" x1="%d" y1="%d" x2="%d" y2="%d"/>`+"\n", class, x1, y1, x2, y2)
	}
	drawText(&svg, chartMargin, 26, "heading", title+", in messages per second")
	for rate := 0.0; rate <= top; rate += gridStep {
		line("grid", timelineLeft, y(rate), timelineRight, y(rate))
		drawText(&svg, chartMargin, y(rate)+4, "small", thousands(rate))
	}
	for second := -openWindow; second <= openFor; second += 10 {
		drawText(&svg, x(float64(second)), timelineBottom+18, "small tick", fmt.Sprint(second))
	}
	line("one", x(0), timelineTop, x(0), timelineBottom)
	drawText(&svg, (timelineLeft+timelineRight)/2, timelineBottom+38, "small tick", "seconds since the transaction began")
	keyAt := chartMargin
	for i, s := range p.timelines {
		color := [...]string{"#2f81f7", "#2da44e", "#d97706"}[i%3] // legible in both themes
		var points []string
		for second, rate := range s.Values {
			points = append(points, fmt.Sprintf("%d,%d", x(float64(second-openWindow)+0.5), y(rate)))
		}
		fmt.Fprintf(&svg, `<polyline fill="none" stroke="%s" stroke-width="2" points="%s"/>`+"\n", color, strings.Join(points, " "))
		fmt.Fprintf(&svg, `<rect fill="%s" x="%d" y="40" width="12" height="12"/>`+"\n", color, keyAt)
		drawText(&svg, keyAt+18, 50, "small", s.Measurement)
		keyAt += 45 + 6*len(s.Measurement)
	}
	return svg.String() + "</svg>\n"
}
