package storetest

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
)

var listTests = map[string]func(*testing.T, Harness){
	"List_SelectsInBytewiseOrder":    testListFiltersAndOrder,
	"List_PagesAreSeparateSnapshots": testListPagination,
}

// listNames returns the matching documents' names, comma-separated, and List's sequence number.
func (f *fixture) listNames(q store.Query) (string, uint64) {
	f.Helper()
	q.Kind = "thing"
	docs, sequence, err := f.List(f.ctx, q)
	wantError(f, err, nil)
	var names []string
	for _, d := range docs {
		names = append(names, d.Name)
	}
	return strings.Join(names, ","), sequence
}

func testListFiltersAndOrder(t *testing.T, h Harness) {
	const all = " ,Ab,a,a ,a%,a%b,a\\,a_b,ab,aé,a\U0010ffffz,b"
	f := openFixture(t, h)
	for _, name := range slices.Backward(strings.Split(all, ",")) {
		f.mustApply(put(name, 0, "1"))
	}
	newest := f.mustApply(store.Write{Key: key("things", "ab"), Body: []byte("1")})
	for q, want := range map[store.Query]string{
		{}:                                  all,
		{Prefix: "A"}:                       "Ab",
		{Prefix: "a%"}:                      "a%,a%b",
		{Prefix: "a_"}:                      "a_b",
		{Prefix: `a\`}:                      `a\`,
		{Prefix: "a\x00"}:                   "",
		{Prefix: "a", After: "aa"}:          "ab,aé,a\U0010ffffz",
		{Prefix: "a", After: "b"}:           "",
		{Prefix: "b", After: "a", Limit: 5}: "b",
		{After: "a", Limit: 2}:              "a ,a%",
	} {
		if got, sequence := f.listNames(q); got != want || sequence != newest {
			t.Errorf("%+v: got %q at %d, want %q at %d", q, got, sequence, want, newest)
		}
	}
	for _, q := range []store.Query{{Prefix: "a"}, {Kind: "a", Limit: -1}, {Kind: "a", After: "\x00"}} {
		_, _, err := f.List(f.ctx, q)
		wantError(t, err, store.ErrInvalid)
	}
}

func testListPagination(t *testing.T, h Harness) {
	f := openFixture(t, h)
	v := f.mustApply(put("b", 0, "1"), put("c", 0, "1"), put("d", 0, "1"), put("f", 0, "1"))
	first, from := f.listNames(store.Query{Limit: 2})
	changed := f.mustApply(put("a", 0, "1"), remove("c", v), remove("d", v), put("e", 0, "1"))
	second, at := f.listNames(store.Query{After: "c", Limit: 2})
	wantEqual(t, []any{first, second, at}, []any{"b,c", "e,f", changed})
	wantEqual(t, f.nextCommit(f.watch(from)).Sequence, changed)
}
