//go:build slow

package evaluate

import "testing"

func TestOutlierSimulation_FullGrid(t *testing.T) {
	rates := []float64{0.25, 2, 50}
	some := [][2]int{
		{1, 2},
		{1, 3},
		{2, 3},
		{1, 4},
		{2, 4},
		{3, 4},
		{1, 6},
		{2, 6},
		{3, 6},
		{5, 6},
		{1, 20},
		{5, 20},
		{10, 20},
	}
	all := [][2]int{{2, 2}, {3, 3}, {4, 4}, {6, 6}, {20, 20}}
	simGrid{some, []float64{0.4, 1}, rates, 2}.check(t)
	simGrid{all, []float64{0.05, 0.25, 0.5, 0.9, 1}, rates, 2}.check(t)
}

func TestLatencySimulation_ManySeeds(t *testing.T) {
	checkSlowDetection(t, 100)
	checkLowTrafficFailures(t, 100)
	checkNoFalseVerdicts(t, 3, 900)
}
