package engine

import (
	"fmt"
	"time"
)

// awayFor is how long a bucket may be away before it is an alarm.
const awayFor = time.Minute

// bucketAway is since when the bucket has taken nothing. It is guarded by the
// term's mu.
type bucketAway struct {
	from time.Time // zero while it takes what it is given
	why  string
}

func (b *bucketAway) since() time.Duration {
	if b.from.IsZero() {
		return 0
	}
	return time.Since(b.from)
}

// toBucket has evidence or history written into the bucket, and notes whether it
// takes it. One that hangs counts as away from when it was asked.
func (t *term) toBucket(write func() error) error {
	t.mu.Lock()
	if t.away.from.IsZero() {
		t.away = bucketAway{time.Now(), "it does not answer"}
	}
	t.mu.Unlock()
	err := write()
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.away = bucketAway{}
	} else {
		t.away.why = err.Error()
	}
	return err
}

// bucketAlarm says that the bucket stays away, what that costs, and what to do.
func (t *term) bucketAlarm() string {
	d := t.away.since()
	if d < awayFor {
		return ""
	}
	return fmt.Sprintf("the bucket has taken nothing for %s: %d s of evidence wait for it, %d are given up, and %d transitions stay in the store; nothing else is lost: see that its folder can be written and has room (%s)",
		d.Round(time.Second), t.keeper.Pending(), t.keeper.Dropped(), t.records.inStore(), t.away.why)
}
