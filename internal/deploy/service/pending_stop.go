package service

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// PendingStop is a planned stop that is waiting for clients to stop using its instances.
type PendingStop struct {
	Instances []string
	Reason    string // why the instances are stopping
	Callers   routing.StaleCallers
	Until     time.Time // when the stop proceeds regardless; for display only
}

// Text describes the pending stop.
func (w PendingStop) Text() string {
	subject := "stopping instance " + w.Instances[0]
	if n := len(w.Instances); n > 1 {
		subject = fmt.Sprintf("stopping %d instances", n)
	}
	return fmt.Sprintf("%s (%s): waiting for %s, until %s at the latest", subject, w.Reason, w.Callers.Text(), w.Until.UTC().Format(time.TimeOnly))
}
