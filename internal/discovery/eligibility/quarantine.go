package eligibility

const (
	flapLimit       = 5              // moves in or out of rotation within FlapWindow that start a quarantine
	quarantineMin   = int64(60)      // seconds; doubles on each repeat
	quarantineMax   = int64(30 * 60) // seconds
	quarantineReset = 60 * 60        // seconds without quarantine until the duration resets
)

// FlapWindow is the period over which moves in and out of rotation are counted, in seconds.
const FlapWindow = 10 * 60

// Quarantine keeps a flapping instance out of rotation.
type Quarantine struct {
	Until int64 // expiry tick; 0 if never quarantined
	Level uint8 // number of times the duration has doubled
}

// Flaps holds the ticks at which health last moved an instance in or out of rotation, oldest first. It is nil if that
// has never happened. Copies of a [State] share it, so updates must make a copy.
type Flaps [flapLimit]int64

func (f *Flaps) ticks() Flaps {
	if f == nil {
		return Flaps{}
	}
	return *f
}

// recordFlap records a move in or out of rotation and reports whether to quarantine the instance.
func (s *State) recordFlap(nowTick int64) bool {
	f := s.Flaps.ticks()
	copy(f[:], f[1:])
	f[flapLimit-1] = nowTick
	s.Flaps = &f
	return f[0] != 0 && nowTick-f[0] < FlapWindow
}

// Recent returns how often health signals moved the instance in or out of rotation within the
// last [FlapWindow] seconds, up to five.
func (f *Flaps) Recent(nowTick int64) (n int) {
	for _, t := range f.ticks() {
		if t != 0 && nowTick-t < FlapWindow {
			n++
		}
	}
	return n
}

func (q *Quarantine) active(nowTick int64) bool { return nowTick < q.Until }

// start starts a quarantine, doubling the duration if the previous one was recent.
func (q *Quarantine) start(nowTick int64) {
	switch {
	case q.Until == 0 || nowTick-q.Until >= quarantineReset:
		q.Level = 0
	case quarantineMin<<q.Level < quarantineMax:
		q.Level++
	}
	q.Until = nowTick + min(quarantineMin<<q.Level, quarantineMax)
}
