package migrate

import (
	"bytes"
	"crypto/sha256"
	"fmt"
)

// hostRecordCopies has the suffixes of the two files in which a host keeps an important record.
var hostRecordCopies = []string{"", ".1"}

// editHostRecord changes a JSON object that ends with its checksum. A corrupt one stays so, and the host reports it.
func editHostRecord(f files, name string, change func(object)) {
	body, _, _ := bytes.CutLast(f[name], []byte(`"sum":`))
	body = append(bytes.Clone(bytes.TrimSuffix(body, []byte(","))), '}')
	o := decode(body)
	if o == nil || !bytes.Equal(withChecksum(body), f[name]) {
		return
	}
	change(o)
	f[name] = withChecksum(o.encode())
}

func withChecksum(body []byte) []byte {
	fields := body[:len(body)-1]
	separator := ","
	if len(fields) == 1 {
		separator = ""
	}
	sum := sha256.Sum256(body)
	return fmt.Appendf(nil, `%s%s"sum":"%x"}`, fields, separator, sum[:8])
}
