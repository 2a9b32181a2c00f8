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

// recordFlap records a move in or out of rotation and reports whether to quarantine the instance.
func (s *State) recordFlap(nowTick int64) bool {
	copy(s.Flaps[:], s.Flaps[1:])
	s.Flaps[flapLimit-1] = nowTick
	return s.Flaps[0] != 0 && nowTick-s.Flaps[0] < FlapWindow
}

// RecentFlaps returns how often health signals moved the instance in or out of rotation within the
// last [FlapWindow] seconds, up to five.
func (s *State) RecentFlaps(nowTick int64) (n int) {
	for _, t := range s.Flaps {
		if t != 0 && nowTick-t < FlapWindow {
			n++
		}
	}
	return n
}

func (s *State) quarantined(nowTick int64) bool { return nowTick < s.Quarantine.Until }

// startQuarantine starts a quarantine, doubling the duration if the previous one was recent, and resets
// the flap count.
func (s *State) startQuarantine(nowTick int64) {
	q := &s.Quarantine
	switch {
	case q.Until == 0 || nowTick-q.Until >= quarantineReset:
		q.Level = 0
	case quarantineMin<<q.Level < quarantineMax:
		q.Level++
	}
	q.Until = nowTick + min(quarantineMin<<q.Level, quarantineMax)
	s.Flaps = [flapLimit]int64{}
}
