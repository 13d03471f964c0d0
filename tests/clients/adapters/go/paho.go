package main

import (
	"fmt"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// pahoClient adapts paho.mqtt.golang, which speaks MQTT 3.1.1.
type pahoClient struct {
	library mqtt.Client
	qos     byte
}

func connectPaho(asked job) (client, error) {
	options := mqtt.NewClientOptions().AddBroker(asked.url).SetClientID(asked.role).SetCleanSession(false)
	options.SetOnConnectHandler(func(mqtt.Client) { fmt.Println("connected") })
	options.SetDefaultPublishHandler(func(_ mqtt.Client, message mqtt.Message) {
		fmt.Println("got", string(message.Payload()))
	})
	library := mqtt.NewClient(options)
	return pahoClient{library, asked.qos}, await(library.Connect())
}

func (c pahoClient) subscribe(filter string) error {
	return await(c.library.Subscribe(filter, c.qos, nil))
}

func (c pahoClient) publish(payload string) {
	token := c.library.Publish(topic, c.qos, false, payload)
	go func() { report(payload, await(token)) }()
}

func await(token mqtt.Token) error {
	token.Wait()
	return token.Error()
}
