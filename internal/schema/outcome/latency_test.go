package outcome

import (
	"math"
	"testing"
)

func TestSampleLatency_LimitsEachIdentity(t *testing.T) {
	report := &Observation{OK: 1000, Timing: &Timing{Latency: Histogram{750*latencyBuckets + 3, 250*latencyBuckets + 20}}}
	var samples, relayed SampleSet
	for range 5 { // further streams gain a workload nothing
		NewStream("service/w", "").sampleLatency(&samples, report)
		relayed.AddMerged(samples, 1)
	}
	for _, s := range []SampleSet{samples, relayed} {
		if n, _ := s.Count(0); n != 1 {
			t.Errorf("got %d samples from a workload, want 1", n)
		}
	}
	samples = nil
	NewStream("gateway/g", "").sampleLatency(&samples, report)
	if n, slow := samples.Count(20); n != MaxResultsPerClient || slow != n/4 {
		t.Errorf("got %d samples from a gateway, %d of them slow", n, slow)
	}
	samples = nil
	samples.AddMerged(SampleSet{{Bucket: 1, FromGateways: math.MaxUint16, FromOthers: 9}, {Bucket: 99, Reporters: 1}}, 1)
	if n, _ := samples.Count(0); n != MaxResultsPerClient {
		t.Errorf("got %d samples from an implausible batch", n)
	}
}

func TestSampleLatency_IsUnbiased(t *testing.T) {
	report := &Observation{OK: 4, Timing: &Timing{Latency: Histogram{3*latencyBuckets + 3, latencyBuckets + 20}}}
	stream, slow := NewStream("service/w", ""), uint32(0)
	for range 1000 {
		var samples SampleSet
		stream.lastSequence++
		stream.sampleLatency(&samples, report)
		_, n := samples.Count(20)
		slow += n
	}
	if slow < 230 || slow > 270 {
		t.Errorf("%d of 1000 samples are slow, want about 250", slow)
	}
}
