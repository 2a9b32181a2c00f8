package view

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Epoch identifies one term of control-plane leadership in a region. Every command, route table and
// view carries one, so that receivers can reject messages from a former leader.
type Epoch struct {
	// Incarnation is a random ID generated when the store is created. Numbers are comparable only
	// within one incarnation.
	Incarnation string `json:"incarnation"`
	Number      uint64 `json:"number"`
	// Nonce is unique to the leader. Equal numbers with different nonces mean that two copies of a
	// store are in use.
	Nonce string `json:"nonce"`
}

// IsZero reports whether e is unset.
func (e Epoch) IsZero() bool { return e == Epoch{} }

func (e Epoch) String() string {
	return fmt.Sprintf("%s/%d/%s", e.Incarnation, e.Number, e.Nonce)
}

// Order is the result of comparing two epochs or versions.
type Order int

const (
	Older        Order = -1
	Same         Order = 0
	Newer        Order = 1
	Incomparable Order = 2 // they come from different stores or regions
	Conflicting  Order = 3 // two leaders claim the same epoch number
)

// Compare returns the order of e relative to other: for example, Newer if e is the later one.
func (e Epoch) Compare(other Epoch) Order {
	switch {
	case e.Incarnation != other.Incarnation:
		return Incomparable
	case e.Number != other.Number:
		return Order(cmp.Compare(e.Number, other.Number))
	case e.Nonce != other.Nonce:
		return Conflicting
	default:
		return Same
	}
}

// Version identifies one state of a view or route table. Counter orders the changes within an epoch.
// For a route table, Counter is the store sequence number that the table reflects.
type Version struct {
	Region      string `json:"region,omitempty"`
	Incarnation string `json:"incarnation"`
	Epoch       uint64 `json:"epoch"`
	Counter     uint64 `json:"counter"`
}

// IsZero reports whether v is unset.
func (v Version) IsZero() bool { return v == Version{} }

// Compare returns the order of v relative to other, by epoch and then by counter.
func (v Version) Compare(other Version) Order {
	if v.Region != other.Region || v.Incarnation != other.Incarnation {
		return Incomparable
	}
	if v.Epoch != other.Epoch {
		return Order(cmp.Compare(v.Epoch, other.Epoch))
	}
	return Order(cmp.Compare(v.Counter, other.Counter))
}

// String formats v as "[region/]incarnation/epoch/counter", such as "7f3a9c/3/1204". It returns ""
// for the zero Version.
func (v Version) String() string {
	if v.IsZero() {
		return ""
	}
	s := v.Incarnation + "/" + strconv.FormatUint(v.Epoch, 10) + "/" + strconv.FormatUint(v.Counter, 10)
	if v.Region != "" {
		s = v.Region + "/" + s
	}
	return s
}

// ParseVersion parses the format of [Version.String].
func ParseVersion(s string) (Version, error) {
	if s == "" {
		return Version{}, nil
	}
	parts := strings.Split(s, "/")
	var v Version
	if len(parts) == 4 {
		v.Region, parts = parts[0], parts[1:]
	}
	if len(parts) != 3 || parts[0] == "" {
		return Version{}, fmt.Errorf("cannot parse version %q: expected incarnation/epoch/counter", s)
	}
	v.Incarnation = parts[0]
	var err error
	if v.Epoch, err = strconv.ParseUint(parts[1], 10, 64); err != nil {
		return Version{}, fmt.Errorf("cannot parse version %q: invalid epoch", s)
	}
	if v.Counter, err = strconv.ParseUint(parts[2], 10, 64); err != nil {
		return Version{}, fmt.Errorf("cannot parse version %q: invalid counter", s)
	}
	return v, nil
}
