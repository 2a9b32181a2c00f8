package naming

import "testing"

func TestPunycode_IsNotATag(t *testing.T) {
	for _, host := range []string{"xn----7sbab.test", "www.xn----7sbab.test", "*.xn----7sbab.test"} {
		if got, err := NormalizeHostName("web", host); got != host {
			t.Errorf("NormalizeHostName(%q) = %q, %v", host, got, err)
		}
	}
	for tag, valid := range map[string]bool{"xn": false, "xn--a": false, "xn-a": true} {
		if err := CheckTag("web", tag); (err == nil) != valid {
			t.Errorf("CheckTag(%q) = %v, want valid = %t", tag, err, valid)
		}
	}
}
