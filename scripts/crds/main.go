// Command crds prints the CustomResourceDefinitions of the Helm chart. `make generate` runs it.
package main

import (
	"log"
	"os"

	"github.com/fairlead-platform/fairlead/internal/kubecontrol/crd"
)

func main() {
	text, err := crd.Definitions()
	if err == nil {
		_, err = os.Stdout.Write(text)
	}
	if err != nil {
		log.Fatal(err)
	}
}
