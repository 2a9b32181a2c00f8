package view

import (
	"cmp"
	"time"
)

// SlowThreshold defines when an instance is slow compared with the other instances of its revision. It
// comes from the service's health contract. The zero value selects the defaults.
type SlowThreshold struct {
	// Disabled makes clients and the control plane ignore latency.
	Disabled bool `json:"disabled,omitempty"`
	// RatioPercent is the least latency of a slow instance, as a percentage of the others'. Zero means 300.
	RatioPercent uint32 `json:"ratioPercent,omitempty"`
	// FloorMillis is the latency, in milliseconds, below which no instance is slow. Zero means 20.
	FloorMillis  uint32    `json:"floorMillis,omitempty"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// Ratio returns how many times slower than the others an instance must be to count as slow.
func (t *SlowThreshold) Ratio() float64 { return float64(cmp.Or(t.RatioPercent, 300)) / 100 }

// Floor returns the latency below which no instance is slow.
func (t *SlowThreshold) Floor() time.Duration {
	return time.Duration(cmp.Or(t.FloorMillis, 20)) * time.Millisecond
}
