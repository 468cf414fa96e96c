package main

import (
	"cmp"
	"io"
	"log"
	"net/http"
	"os"
)

var bankURL = cmp.Or(os.Getenv("BANK_URL"), "http://127.0.0.1:8001")

func charge(r *http.Request) (*http.Response, error) {
	request, err := http.NewRequestWithContext(r.Context(), "POST", bankURL, r.Body)
	if err != nil {
		return nil, err
	}
	request.ContentLength = r.ContentLength
	request.Header.Set("Idempotency-Key", r.Header.Get("ce-id"))
	request.Header.Set("Account", r.Header.Get("ce-partitionkey"))
	// A Client would follow a redirect with a GET, whose success is no payment.
	return http.DefaultTransport.RoundTrip(request)
}

func pay(w http.ResponseWriter, r *http.Request) {
	reply, err := charge(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer reply.Body.Close()
	switch status := reply.StatusCode; {
	case status == http.StatusTooManyRequests:
		w.Header().Set("Retry-After", cmp.Or(reply.Header.Get("Retry-After"), "1"))
		w.WriteHeader(status)
	case status/100 == 2, status == http.StatusUnprocessableEntity:
		w.WriteHeader(status)
	default:
		w.WriteHeader(http.StatusBadGateway)
	}
	io.Copy(w, reply.Body)
}

func main() {
	http.HandleFunc("POST /payments", pay)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+cmp.Or(os.Getenv("PORT"), "8000"), nil))
}
