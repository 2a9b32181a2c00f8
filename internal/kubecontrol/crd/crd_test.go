package crd

import (
	"bytes"
	"os"
	"testing"
)

func TestChartHasTheCurrentDefinitions(t *testing.T) {
	want, err := Definitions()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile("../../../deploy/helm/fairlead/files/crds.yaml"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the chart's definitions are out of date (%v); run make generate", err)
	}
}
