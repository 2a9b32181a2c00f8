package statedir

import (
	"bytes"
	"encoding/json"
	"testing"
)

func FuzzChecksum(f *testing.F) {
	f.Add("a", "b", 3, byte('x'))
	f.Add("sum", `","sum":"0123456789abcdef"}`, 0, byte('}'))
	f.Fuzz(func(t *testing.T, k, v string, at int, with byte) {
		b, err := json.Marshal(map[string]string{k: v})
		if err != nil {
			t.Fatal(err)
		}
		encoded := addChecksum(b)
		if got, err := verifyChecksum(encoded); err != nil || !bytes.Equal(got, b) {
			t.Fatalf("%s is read as %s, %v", b, got, err)
		}
		if at < 0 || at >= len(b)-1 || encoded[at] == with {
			return
		}
		encoded[at] = with // corrupt a checksummed byte
		if got, err := verifyChecksum(encoded); err == nil {
			t.Fatalf("corrupted %s was accepted as %s", b, got)
		}
	})
}

func TestChecksum_IsRequiredAndCoversEmptyRecord(t *testing.T) {
	for _, text := range []string{"{}", `{"a":1}`} {
		if got, err := verifyChecksum(addChecksum([]byte(text))); err != nil || string(got) != text {
			t.Errorf("%s is read as %s, %v", text, got, err)
		}
	}
	if got, err := verifyChecksum([]byte(`{"a":1}`)); err == nil {
		t.Errorf("a record without a checksum is read as %s, %v", got, err)
	}
}
