package main

import (
	"encoding/csv"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
)

// p99SamplesMin is the fewest calls of a round for which a p99 is compared.
const p99SamplesMin = 5_000

// columns lists the figures of a cost, for the tables and the CSV file.
var columns = []struct {
	title, csvName string
	decimals       int
	// compared is set for the columns of the ratio tables.
	compared bool
	of       func(cost) float64
}{
	{"CPU us/op", "server_us_per_operation", 1, true, func(c cost) float64 { return c.cpuUs }},
	{"ops/s", "operations_per_second", 0, true, func(c cost) float64 { return c.perSecond }},
	{"p50 ms", "p50_ms", 3, true, func(c cost) float64 { return c.p50Ms }},
	{"p99 ms", "p99_ms", 3, true, func(c cost) float64 { return c.p99Ms }},
	{"max ms", "max_ms", 1, false, func(c cost) float64 { return c.maxMs }},
	{"client us/op", "generator_us_per_operation", 1, false, func(c cost) float64 { return c.generatorUs }},
	{"RSS MiB", "largest_rss_mib", 0, false, func(c cost) float64 { return c.residentMiB }},
	{"samples", "samples", 0, false, func(c cost) float64 { return float64(c.samples) }},
	{"steal %", "steal_percent", 1, false, func(c cost) float64 { return c.stealPercent }},
}

// results collects the measurements. Each is written to the CSV file at once, so a failed run keeps its earlier rows.
type results struct {
	shapes []string
	// costs has an element for each round, by shape and side.
	costs map[string]map[string][]cost
	csv   *csv.Writer
}

func newResults(csvPath string) *results {
	output := io.Discard
	if csvPath != "" {
		file, err := os.Create(csvPath)
		check(err)
		output = file
	}
	r := &results{costs: map[string]map[string][]cost{}, csv: csv.NewWriter(output)}
	header := []string{"round", "side", "shape", "members"}
	for _, column := range columns {
		header = append(header, column.csvName)
	}
	check(r.csv.WriteAll([][]string{header}))
	return r
}

func (r *results) add(round int, side, shape string, found cost) {
	log.Printf("round %d, %s, %s: %.1f us of server CPU, %.0f/s, p50 %.3f ms, p99 %.3f ms", round, side, shape, found.cpuUs, found.perSecond, found.p50Ms, found.p99Ms)
	if r.costs[shape] == nil {
		r.shapes = append(r.shapes, shape)
		r.costs[shape] = map[string][]cost{}
	}
	r.costs[shape][side] = append(r.costs[shape][side], found)
	row := []string{fmt.Sprint(round), side, shape, fmt.Sprint(*members)}
	for _, column := range columns {
		row = append(row, fmt.Sprintf("%.4f", column.of(found)))
	}
	check(r.csv.WriteAll([][]string{row}))
}

// print writes a table of medians for each shape, then a table of ratios for each comparison.
func (r *results) print(sides []side) {
	for _, shape := range r.shapes {
		fmt.Printf("\n%-20s", shape)
		for _, column := range columns {
			fmt.Printf(" %12s", column.title)
		}
		for _, side := range sides {
			fmt.Printf("\n  %-18s", side.name)
			for _, column := range columns {
				median, _, _ := summarize(func(round int) float64 { return column.of(r.costs[shape][side.name][round]) })
				fmt.Printf(" %12.*f", column.decimals, median)
			}
		}
		fmt.Println()
	}
	for _, side := range sides[1:] {
		if side.name == "etcd" {
			r.printRatios("kontiki", "etcd")
		} else {
			r.printRatios(side.name, "kontiki")
			if *etcd != "" {
				r.printRatios(side.name, "etcd")
			}
		}
	}
	fmt.Printf("\nRounds: %d of %v. ~ marks a ratio within the noise: one round, or rounds that disagree on its direction.\n", *pairs, *duration)
}

// printRatios writes the median and the spread of the rounds' ratios.
func (r *results) printRatios(side, base string) {
	fmt.Printf("\n%-20s", side+"/"+base)
	for _, column := range columns {
		if column.compared {
			fmt.Printf(" %24s", column.title)
		}
	}
	for _, shape := range r.shapes {
		fmt.Printf("\n%-20s", shape)
		rounds := slices.Concat(r.costs[shape][side], r.costs[shape][base])
		isShort := slices.ContainsFunc(rounds, func(c cost) bool { return c.samples < p99SamplesMin })
		for _, column := range columns {
			if column.compared {
				median, lowest, highest := summarize(func(round int) float64 {
					return column.of(r.costs[shape][side][round]) / column.of(r.costs[shape][base][round])
				})
				cell := fmt.Sprintf("%.3f (%.3f to %.3f)", median, lowest, highest)
				if column.csvName == "p99_ms" && isShort {
					cell = fmt.Sprintf("under %d samples", p99SamplesMin)
				} else if *pairs == 1 || lowest <= 1 && highest >= 1 {
					cell = "~" + cell
				}
				fmt.Printf(" %24s", cell)
			}
		}
	}
	fmt.Println()
}

// summarize evaluates a figure for each round. With an even number of rounds, the median is the higher middle value.
func summarize(figure func(round int) float64) (median, lowest, highest float64) {
	var values []float64
	for round := range *pairs {
		values = append(values, figure(round))
	}
	slices.Sort(values)
	return values[len(values)/2], values[0], values[len(values)-1]
}
