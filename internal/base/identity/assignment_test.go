package identity

import (
	"strings"
	"testing"
)

func TestVerifyAssignment_MACCoversPayloadAndSignature(t *testing.T) {
	ca, other := newCA(t, nil), newCA(t, nil)
	sign := func(ca *CA, payload string) []string {
		return strings.Split(must[string](t)(ca.SignAssignment([]byte(payload))), ".")
	}
	own, second, foreign := sign(ca, "a"), sign(ca, "b"), sign(other, "a")
	for name, tc := range map[string]struct {
		parts []string
		valid bool
	}{
		"unchanged":         {own, true},
		"signature only":    {own[:2], true},
		"another payload":   {[]string{second[0], own[1], own[2]}, false},
		"another signature": {[]string{own[0], foreign[1], own[2]}, false},
		"MAC only":          {[]string{own[0], own[2]}, false},
		"another CA":        {foreign, false},
	} {
		payload, err := ca.VerifyAssignment(strings.Join(tc.parts, "."))
		if (err == nil) != tc.valid || tc.valid && string(payload) != "a" {
			t.Errorf("%s: got %q, %v; want valid = %v", name, payload, err, tc.valid)
		}
	}
}
