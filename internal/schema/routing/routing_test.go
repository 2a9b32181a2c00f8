package routing

import "testing"

func TestStaleCallers_Text(t *testing.T) {
	var p StaleCallers
	if !p.Empty() || p.Text() != "no callers" {
		t.Errorf("zero value: Text = %q", p.Text())
	}
	p.Add(1, func() string { return "service/web" })
	p.Add(0, func() string { return "service/none" })
	if p.Empty() || p.Text() != "1 caller (service/web)" {
		t.Errorf("1 caller: Text = %q", p.Text())
	}
	p.Add(40, func() string { return "40 at relay/r1" })
	if p.Text() != "41 callers (service/web, 40 at relay/r1)" {
		t.Errorf("41 callers: Text = %q", p.Text())
	}
	for range 9 {
		p.Add(1, func() string { return "caller/x" })
	}
	if p.Text() != "50 callers (service/web, 40 at relay/r1, caller/x, caller/x, caller/x, …)" {
		t.Errorf("50 callers: Text = %q", p.Text())
	}
	if p := (StaleCallers{Reason: "still in rotation"}); p.Empty() || p.Text() != p.Reason {
		t.Errorf("%q", p.Text())
	}
}
