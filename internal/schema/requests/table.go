package requests

import (
	"cmp"
	"maps"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// Table sums the rows of one service. It is not safe for concurrent use.
type Table struct {
	// MaxKinds limits the kinds of each class and level of detail.
	MaxKinds int
	// MaxExamples limits each row's examples. The latest are kept.
	MaxExamples int

	rows   map[Kind]*Row
	census census
}

// Add adds a row, and returns the kind under which it is counted.
func (t *Table) Add(r Row) Kind {
	k, sum := place(t.rows, &t.census, t.MaxKinds, r.Kind)
	if sum == nil {
		if t.rows == nil {
			t.rows = map[Kind]*Row{}
		}
		sum = &Row{Kind: k}
		t.rows[k] = sum
		t.census.add(k)
	}
	sum.Count += r.Count
	sum.Latency = sum.Latency.Plus(r.Latency)
	if t.MaxExamples > 0 {
		sum.Examples = append(sum.Examples, r.Examples...)
		slices.SortStableFunc(sum.Examples, func(a, b *pb.RequestExample) int { return cmp.Compare(a.GetEndUnixMicros(), b.GetEndUnixMicros()) })
		sum.Examples = slices.Delete(sum.Examples, 0, max(len(sum.Examples)-t.MaxExamples, 0))
	}
	return k
}

// Rows returns a copy of the rows, the most frequent first.
func (t *Table) Rows() []Row {
	rows := make([]Row, 0, len(t.rows))
	for r := range maps.Values(t.rows) {
		rows = append(rows, Row{r.Kind, r.Count, slices.Clone(r.Latency), slices.Clone(r.Examples)})
	}
	slices.SortFunc(rows, func(a, b Row) int {
		if a.Count != b.Count {
			return cmp.Compare(b.Count, a.Count)
		}
		return cmp.Or(cmp.Compare(a.Pattern, b.Pattern), cmp.Compare(a.Method, b.Method), cmp.Compare(a.Status, b.Status),
			cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Caller, b.Caller))
	})
	return rows
}

// Take is like Rows, and empties the table.
func (t *Table) Take() []Row {
	rows := t.Rows()
	t.rows, t.census = nil, census{}
	return rows
}
