// Has no signal handler. The file `version` names the release, or its fault.
package main

import (
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

func main() {
	version, err := os.ReadFile("version")
	if err != nil {
		log.Fatal(err)
	}
	log.Printf("starting %s", version)
	switch string(version) {
	case "crash":
		log.Fatal("no database")
	case "hang":
		time.Sleep(time.Hour)
	}

	http.HandleFunc("/health", func(http.ResponseWriter, *http.Request) {})
	http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		if string(version) == "errors" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		w.Write(version)
	})
	http.HandleFunc("/order", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		time.Sleep(10 * time.Second)
		w.Write(body)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
