package cli

import (
	"fmt"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

type bucketFlags struct {
	Bucket            string          `name:"bucket" placeholder:"DIR|URL" help:"Storage for artifacts, evidence and history, shared by all replicas: a directory or s3://NAME[/PREFIX]. Default: bucket/ in the data directory."`
	ReplaceBucket     bool            `name:"new-bucket" help:"Use --bucket although the store records another S3 bucket, or another cluster has used this one. That cluster's artifacts are deleted. Pass it for one start only."`
	HistoryLock       string          `name:"history-lock" enum:"auto,off,governance,compliance" default:"auto" help:"S3 Object Lock mode for history and the audit log: ${enum}. auto selects governance if the bucket has Object Lock. Nobody can remove a compliance lock."`
	HistoryRetention  retentionPeriod `name:"history-retention" placeholder:"5y" default:"5y" help:"How long newly archived history is kept and locked, and new audit segments are locked. Default: ${default}."`
	EvidenceRetention retentionPeriod `name:"evidence-retention" placeholder:"7d" default:"7d" help:"How long health evidence is kept. Default: ${default}."`
	MaxEvidence       uint32          `name:"max-evidence" placeholder:"MIB" default:"1024" help:"Evidence storage limit in MiB. Above it, the oldest evidence is deleted early and an alert is raised. 0 means no limit. Default: ${default}."`
}

func (f bucketFlags) retention() options.Retention {
	return options.Retention{
		History: time.Duration(f.HistoryRetention), Evidence: time.Duration(f.EvidenceRetention), MaxEvidenceBytes: int64(f.MaxEvidence) << 20,
	}
}

// retentionPeriod is a whole number of hours, days or years, such as 36h, 90d or 5y.
type retentionPeriod time.Duration

// UnmarshalText parses a period. Years are rounded up to include leap days.
func (p *retentionPeriod) UnmarshalText(text []byte) error {
	const maxHours = 100 * 366 * 24
	split := max(len(text)-1, 0)
	n, err := strconv.ParseUint(string(text[:split]), 10, 32)
	hours := map[string]uint64{"h": n, "d": n * 24, "y": (n*365 + (n+3)/4) * 24}[string(text[split:])]
	if err != nil || hours == 0 || hours > maxHours {
		return fmt.Errorf("invalid period %q: use hours, days or years between 1h and 100y, such as 36h, 90d or 5y", text)
	}
	*p = retentionPeriod(time.Duration(hours) * time.Hour)
	return nil
}
