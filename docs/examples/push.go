// Signs a token and sends an event through the HTTP API: see ../reference/http-api.md.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
)

type object = map[string]any

func push(call string, body object, idempotencyKey string) (answer object, err error) {
	text, _ := json.Marshal(body)
	request, _ := http.NewRequest("POST", "http://127.0.0.1:7001/v1/"+call, bytes.NewReader(text))
	request.Header.Set("Authorization", "Bearer "+os.Getenv("FLOTILLA_PUSH_KEY"))
	if idempotencyKey != "" {
		request.Header.Set("Idempotency-Key", idempotencyKey)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if err = json.NewDecoder(response.Body).Decode(&answer); err == nil && answer["error"] != nil {
		err = fmt.Errorf("%v", answer["error"])
	}
	if hint := answer["hint"]; hint != nil {
		log.Print(hint)
	}
	return answer, err
}

func main() {
	signed, err := push("token", object{"sub": "7", "rooms": []string{"news"}, "expires_in": 600}, "")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(signed["token"])
	to := object{"session": object{"user": "7"}}
	if _, err = push("emit", object{"to": to, "event": "paid", "args": []any{object{"order": 83}}}, "order-83"); err != nil {
		log.Fatal(err)
	}
}
