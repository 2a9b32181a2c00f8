package options

import "testing"

func TestHostList_CoversOnlyItsEntries(t *testing.T) {
	l := HostList{"R1.example", "*.relays.example", "10.0.8.0/24", "2001:db8::1", "*.0.0.1"}
	for host, want := range map[string]bool{
		"r1.example": true, "a.b.relays.example": true, "10.0.8.9": true, "::ffff:10.0.8.9": true, "2001:db8:0::1": true,
		"relays.example": false, "myrelays.example": false, "10.0.9.1": false, "127.0.0.1": false, "": false,
	} {
		if got := l.Contains(host); got != want {
			t.Errorf("Contains(%q) = %t", host, got)
		}
	}
	if err := l[:4].Validate(); err != nil {
		t.Error(err)
	}
	for _, entry := range []string{"*", "", "a.*.example", "r1.example:7710", "10.0.0.0/40"} {
		if (HostList{entry}).Validate() == nil {
			t.Errorf("%q is valid", entry)
		}
	}
}
