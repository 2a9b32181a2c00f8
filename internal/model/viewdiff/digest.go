package viewdiff

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"strconv"

	"github.com/fairlead-platform/fairlead/view"
)

// Digest is the sum of the digests of a table's routes, so that it can be kept
// up to date by what changed. Two tables of one content have one digest.
type Digest [2]uint64

func (d Digest) String() string { return fmt.Sprintf("%016x%016x", d[0], d[1]) }

// ParseDigest reads what String wrote; the empty string is the digest of nothing.
func ParseDigest(s string) (Digest, error) {
	if s == "" {
		return Digest{}, nil
	}
	if len(s) != 32 {
		return Digest{}, fmt.Errorf("cannot read digest %q: expected 32 hexadecimal digits", s)
	}
	var d Digest
	for i := range d {
		n, err := strconv.ParseUint(s[16*i:16*i+16], 16, 64)
		if err != nil {
			return Digest{}, fmt.Errorf("cannot read digest %q: expected 32 hexadecimal digits", s)
		}
		d[i] = n
	}
	return d, nil
}

func (d Digest) Add(o Digest) Digest { return Digest{d[0] + o[0], d[1] + o[1]} }
func (d Digest) Sub(o Digest) Digest { return Digest{d[0] - o[0], d[1] - o[1]} }

// Digest of the content, whatever the version: the sum of its parts' digests.
func DigestOf(s *view.Service) Digest {
	if s.Sum != (Digest{}) {
		return s.Sum
	}
	d := rest(s)
	for i := range s.Endpoints {
		d = d.Add(endpointDigest(&s.Endpoints[i]))
	}
	return d
}

// Seal computes the sum: by what differs from old, where that has one. The
// content must not change after it.
func Seal(s, old *view.Service) {
	w := Between(old, s)
	w.Seal()
}

// differing goes through what is not the same in both: nil where one of them
// lacks it.
func Differing(old, now []view.Endpoint) iter.Seq2[*view.Endpoint, *view.Endpoint] {
	return func(yield func(was, is *view.Endpoint) bool) {
		i, k := 0, 0
		for i < len(old) || k < len(now) {
			var was, is *view.Endpoint
			switch {
			case k == len(now) || i < len(old) && old[i].ID < now[k].ID:
				was, i = &old[i], i+1
			case i == len(old) || old[i].ID > now[k].ID:
				is, k = &now[k], k+1
			default:
				was, is, i, k = &old[i], &now[k], i+1, k+1
			}
			if was != nil && is != nil && *was == *is {
				continue
			}
			if !yield(was, is) {
				return
			}
		}
	}
}

// rest is the digest of all but the endpoints.
func rest(s *view.Service) (d Digest) {
	for i := range s.Marks {
		d = d.Add(digestOf("mark", &s.Marks[i]))
	}
	return d.Add(digestOf("service", &struct {
		Name           string
		Deleted, Empty bool
	}{s.Name, s.Deleted, s.Empty}))
}

// digest of an endpoint. A field that is added later comes last, and changes
// no digest while it is zero.
func endpointDigest(e *view.Endpoint) Digest {
	var room [256]byte
	b := append(room[:0], "endpoint"...)
	for _, s := range [...]string{e.ID, e.Revision, e.Address, e.Zone, string(e.Verdict)} {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	b = binary.AppendVarint(b, int64(e.Weight))
	if e.HealthUnknown {
		b = append(b, 'h')
	}
	return digestFrom(sha256.Sum256(b))
}

func digestFrom(sum [32]byte) Digest {
	return Digest{binary.BigEndian.Uint64(sum[:8]), binary.BigEndian.Uint64(sum[8:16])}
}

func digestOf(kind string, x any) Digest {
	b, err := json.Marshal(x)
	if err != nil { // the parts of a view hold nothing that JSON cannot say
		panic("view: cannot encode a " + kind + ": " + err.Error())
	}
	return digestFrom(sha256.Sum256(append([]byte(kind), b...)))
}
