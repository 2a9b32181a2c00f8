package haproxy

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
)

var address = netip.MustParseAddrPort("[::1]:80")

func TestParse(t *testing.T) {
	d := &Driver{Owner: "test-"}
	response := func(adminState, sessions string) string {
		return "admin\n\n1\n# srv_name srv_addr srv_admin_state srv_uweight srv_port srv_op_state srv_check_status srv_check_state\n" +
			"static 10.0.0.1 0 1 80 2 1 0\ndown 10.0.0.2 0 1 80 0 8 6\ntest-::1-80 ::1 " + adminState + " 7 80 2 6 6\n\n" +
			"# pxname,svname,qcur,scur,\nweb,static,0,0,\nweb,test-::1-80," + sessions + ",\n\n"
	}
	for text, state := range map[string]sink.EntryState{
		response("0", "0,0"): sink.Active, response("8", "0,3"): sink.Draining, response("8", "1,0"): sink.Draining,
		response("8", "0,0"): sink.Drained, response("1", "0,0"): sink.Drained,
		strings.Replace(response("0", "0,0"), "7 80 2 6 6", "7 80 0 8 6", 1): sink.Unhealthy,
		strings.Replace(response("0", "0,0"), "7 80 2 6 6", "7 80 2 1 6", 1): sink.Pending,
		strings.Replace(response("0", "0,0"), "7 80 2 6 6", "7 80 2 1 0", 1): sink.Active,
	} {
		s, _, err := d.parse(text)
		if want := (sink.Entry{Address: address, Weight: 7, State: state}); err != nil || s.Foreign != 1 || s.Entries[address] != want {
			t.Errorf("parse(%q) = %+v, %v; want %+v", text, s, err, want)
		}
	}
	for text := response("0", "0,0"); text != ""; {
		text = text[:len(text)-1]
		if _, _, err := d.parse(text); err == nil {
			t.Errorf("accepted the truncated response %q", text)
		}
	}
}

func TestValidate(t *testing.T) {
	for d, valid := range map[Driver]bool{
		{Address: "lb:9999", Backend: "web", ServerOptions: "check inter 2s"}: true,
		{Address: "unix:/run/haproxy.sock", Backend: "web"}:                   true,
		{Address: "unix:haproxy.sock", Backend: "web"}:                        false,
		{Address: "lb", Backend: "web"}:                                       false,
		{Address: "lb:9999", Backend: "web;shutdown"}:                         false,
		{Address: "lb:9999", Backend: "web", ServerOptions: "check;help"}:     false,
		{Address: "lb:9999", Backend: "web", ServerOptions: "check\nhelp"}:    false,
	} {
		if err := d.Validate(); (err == nil) != valid {
			t.Errorf("%+v: Validate() = %v", d, err)
		}
	}
}
