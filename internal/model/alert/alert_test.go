package alert

import (
	"maps"
	"testing"
	"time"
)

func TestNew_FillsMessageAndDetails(t *testing.T) {
	base := New("Down", "{host} {host} {error}", "h1", "{host}")
	got := base.AppendIf(false, "{unused}", 1).Append(" {host} {age}", 1100*time.Millisecond)
	want := map[string]string{"host": "h1", "error": "{host}", "age": "1s"}
	if got.Message != "h1 h1 {host} h1 1s" || !maps.Equal(got.Details, want) || len(base.Details) != 2 {
		t.Errorf("got %+v from %+v", got, base)
	}
}
