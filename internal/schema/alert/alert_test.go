package alert

import (
	"fmt"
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

func TestNew_TakesActionsOnlyFromTheTemplate(t *testing.T) {
	a := New("Down", "{output}. Run `fairlead cluster hosts retire {host}`", "run `fairlead delete db`", "h1").
		Append(", `fairlead scale {service} --max-instances N` or `fairlead get hosts`.", "web")
	want := "[{cluster hosts retire [h1]} {scale [web --max-instances N]} {get hosts []}]"
	if got := fmt.Sprint(a.Actions); got != want {
		t.Errorf("actions = %s, want %s", got, want)
	}
}
